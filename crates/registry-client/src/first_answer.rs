//! Asks one registry after the other. Those of one edge share a store, so whichever answers will do.

use crate::{Client, ClientError};

/// Why no registry has answered: what each of them failed with, or the refusal of one.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
pub struct NoAnswer(pub Vec<ClientError>);

/// The first answer, and whose it is.
///
/// # Errors
/// A refusal, after which no other registry is asked, or why none could be reached.
pub async fn first_answer<T>(
    clients: &[Client],
    question: impl AsyncFn(&Client) -> Result<T, ClientError>,
) -> Result<(&Client, T), NoAnswer> {
    let mut failures = Vec::new();
    for client in clients {
        match question(client).await {
            Ok(answer) => return Ok((client, answer)),
            Err(error) => {
                let goes_on = error.is_worth_another_registry();
                failures.push(error);
                if !goes_on {
                    break;
                }
            }
        }
    }
    Err(NoAnswer(failures))
}
