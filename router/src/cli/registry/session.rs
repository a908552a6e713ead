//! Asks one registry after the other until one answers.

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Context as _;
use config::net::kinds::check_label;
use config::net::{HOUR, MINUTE, SECOND, YEAR, parse_duration};
use daemon::output;
use registry_client::{
    Address, Client, ClientError, ClientRuntime, Credentials, Proof, first_answer,
};
use serde::Serialize;

use super::ConnectionArgs;

/// clients of every registry, and a runtime for them.
pub(super) struct Session {
    pub(super) clients: Vec<Client>,
    pub(super) runtime: ClientRuntime,
    json: bool,
}

/// What is missing on the command line; the process then ends with 2.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(in crate::cli) struct WrongUsage(pub(in crate::cli) &'static str);

impl Session {
    pub(super) fn open(args: &ConnectionArgs) -> anyhow::Result<Self> {
        if args.registry.is_empty() {
            return Err(WrongUsage(
                "no registry specified: use --registry URL or set GATEHOUSE_REGISTRY",
            )
            .into());
        }
        let proof = match (&args.certificate, &args.key, &args.token_file) {
            (Some(certificate), Some(key), _) => Proof::Certificate {
                certificate: certificate.clone(),
                key: key.clone(),
            },
            (None, None, Some(file)) => Proof::Token(file.clone()),
            (None, None, None) => {
                let what = "no credential specified: use --token-file FILE, set GATEHOUSE_TOKEN_FILE, \
                     or use --certificate FILE --key FILE";
                return Err(WrongUsage(what).into());
            }
            _ => return Err(WrongUsage("--certificate and --key must be used together").into()),
        };
        let credentials = Credentials {
            ca: args.ca.clone(),
            proof,
        };
        let client = |address: &_| Client::new(Clone::clone(address), credentials.clone());
        Ok(Self {
            clients: args.registry.iter().map(client).collect(),
            runtime: ClientRuntime::new().context("cannot start the async runtime")?,
            json: args.json,
        })
    }

    /// The first answer. What others have failed with is part of the error, and of nothing else.
    pub(super) fn ask<T>(
        &self,
        question: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> anyhow::Result<T> {
        let (client, answer) = self
            .runtime
            .block_on(first_answer(&self.clients, question))?;
        if let Some(seconds) = client.stale() {
            output::complain(&stale(client.address(), seconds));
        }
        Ok(answer)
    }

    /// Prints as JSON or for people, whichever is wanted.
    pub(super) fn print(
        &self,
        value: &impl Serialize,
        for_people: impl FnOnce() -> String,
    ) -> anyhow::Result<()> {
        let text = if self.json {
            serde_json::to_string_pretty(value)? + "\n"
        } else {
            for_people()
        };
        Ok(output::print(&text)?)
    }

    pub(super) fn is_json(&self) -> bool {
        self.json
    }
}

/// The warning that a registry's answers may be out of date.
pub(super) fn stale(address: &Address, seconds: u64) -> String {
    format!(
        "router: {address} has not reached its store for {seconds} s: its responses may be \
         stale\n"
    )
}

/// Reads a TTL, interval or timeout.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    whole_seconds(text, SECOND..=HOUR)
}

/// Reads the lifetime of a token.
pub(super) fn lifetime_seconds(text: &str) -> Result<u32, String> {
    whole_seconds(text, 10 * MINUTE..=YEAR)
}

fn whole_seconds(text: &str, usual: RangeInclusive<Duration>) -> Result<u32, String> {
    let duration = parse_duration(text, usual).map_err(|error| error.to_string())?;
    if duration.subsec_millis() != 0 || duration.is_zero() {
        return Err("expected a whole number of seconds, such as 90s or 1h".to_owned());
    }
    u32::try_from(duration.as_secs()).map_err(|_| "the duration is too long".to_owned())
}

/// Reads the name of a tenant or an operator.
pub(super) fn name(text: &str) -> Result<String, String> {
    match check_label(text) {
        Ok(()) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
