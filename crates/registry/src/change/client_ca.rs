//! Writes the secrets of the client CAs to the store.

use std::sync::Arc;
use std::time::SystemTime;

use certificates::client_ca::ClientCaSecret;

use super::{Decision, transact};
use crate::client_cas::{RETRY, Secret};
use crate::keys::CLIENT_CA;
use crate::problem::Problem;
use crate::shared::RouteRegistry;
use crate::store::{MOST_CHANGES, Range, Revision, Transaction};

/// The newest secret. The first one is generated when it is first needed.
///
/// # Errors
/// There is none, and the store is not writable.
pub async fn current(registry: &RouteRegistry) -> Result<Arc<ClientCaSecret>, Problem> {
    match registry.client_cas.newest() {
        Some(secret) => Ok(secret),
        None => Ok(generate(registry, false).await?.1),
    }
}

/// Adds a newer secret.
///
/// # Errors
/// The store is not writable.
pub async fn rotate(registry: &RouteRegistry) -> Result<(Revision, Arc<ClientCaSecret>), Problem> {
    generate(registry, true).await
}

async fn generate(
    registry: &RouteRegistry,
    always: bool,
) -> Result<(Revision, Arc<ClientCaSecret>), Problem> {
    let cas = &registry.client_cas;
    let mut random = [0; 32];
    aws_lc_rs::rand::fill(&mut random).map_err(|_| Problem::internal())?;
    let (revision, secret) = transact(registry, &[Range::prefix(CLIENT_CA)], |listing| {
        cas.learn(&listing.entries);
        if let Some(known) = cas.all().last().filter(|_| !always) {
            return Ok(Decision::Nothing(known.clone()));
        }
        let secret = cas.next(&random, SystemTime::now());
        let puts = vec![secret.put()];
        Ok(Decision::Commit(
            Transaction {
                puts,
                ..Transaction::default()
            },
            secret,
        ))
    })
    .await?;
    cas.add(&secret);
    Ok((revision, secret.ca))
}

/// Writes back the secrets that a new or restored store lacks, until the runtime ends.
pub async fn keep_stored(registry: &RouteRegistry) {
    let mut changes = registry.client_cas.changes();
    loop {
        registry.wait_until_reachable().await;
        if let Err(problem) = write_back(registry).await {
            tracing::warn!(error = problem.detail, "cannot store the client CA secrets");
            tokio::time::sleep(RETRY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn write_back(registry: &RouteRegistry) -> Result<(), Problem> {
    for secrets in registry.client_cas.all().chunks(MOST_CHANGES) {
        transact(registry, &[Range::prefix(CLIENT_CA)], |listing| {
            let mut puts: Vec<_> = secrets.iter().map(Secret::put).collect();
            puts.retain(|put| listing.entries.iter().all(|it| it.key != put.key));
            Ok(match puts.is_empty() {
                true => Decision::Nothing(()),
                false => Decision::Commit(
                    Transaction {
                        puts,
                        ..Transaction::default()
                    },
                    (),
                ),
            })
        })
        .await?;
    }
    Ok(())
}
