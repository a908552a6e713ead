//! The route registry of the edge, as its operator.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use config::cluster::Registry;
use futures_util::future::join_all;
use registry_client::jitter::fraction;
use registry_client::{Client, ClientError, ClientRuntime, Credentials, Proof, first_answer};

use crate::model::error::Error;
use crate::model::pki;

/// How often a request is repeated after status 429.
const RETRIES: usize = 5;

/// Every registry of the edge; they share one store, so whichever answers will do.
pub(crate) struct Edge {
    runtime: Mutex<ClientRuntime>,
    clients: Vec<Client>,
    ca: Option<PathBuf>,
}

impl Edge {
    /// Reads no file and opens no connection before the first question.
    ///
    /// # Errors
    /// If an address is none, or the system does not give what a client needs.
    pub(crate) fn new(registry: &Registry) -> Result<Self> {
        let proof = registry.credentials.clone().into();
        Self::with_proof(&registry.addresses, registry.ca.clone(), proof)
    }

    /// As [`Self::new`]. Asking for the health needs no proof.
    pub(crate) fn with_proof(
        addresses: &[String],
        ca: Option<PathBuf>,
        proof: Proof,
    ) -> Result<Self> {
        let credentials = Credentials {
            ca: ca.clone(),
            proof,
        };
        let clients = addresses
            .iter()
            .map(|address| Ok(Client::new(address.parse()?, credentials.clone())))
            .collect::<Result<_>>()?;
        let runtime = ClientRuntime::new().context("create the route registry client")?;
        Ok(Self {
            runtime: Mutex::new(runtime),
            clients,
            ca,
        })
    }

    /// PEM of the authorities that sign the registries' certificates; `None`: the system's.
    ///
    /// # Errors
    /// If the file cannot be read, or holds none.
    pub(crate) fn authorities(&self) -> Result<Option<String>> {
        self.ca.as_deref().map(pki::read_ca).transpose()
    }

    /// Asks all registries at once. Returns each one's URL and result.
    pub(crate) fn ask_each<T>(&self, question: impl AsyncFn(&Client) -> T) -> Vec<(String, T)> {
        let runtime = self.runtime.lock().unwrap_or_else(PoisonError::into_inner);
        let results = runtime.block_on(join_all(self.clients.iter().map(|it| question(it))));
        self.clients
            .iter()
            .map(|it| it.address().to_string())
            .zip(results)
            .collect()
    }

    /// Asks one registry after the other until one answers.
    ///
    /// # Errors
    /// A refusal, or why none could be reached.
    pub(crate) fn ask<T>(
        &self,
        question: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<T> {
        let runtime = self.runtime.lock().unwrap_or_else(PoisonError::into_inner);
        let answer = runtime.block_on(first_answer(&self.clients, async |client| {
            throttled(async || question(client).await).await
        }));
        let is_down = |it: &ClientError| matches!(it, ClientError::Unreachable { .. });
        let name = "the route registry";
        match answer {
            Ok((_, answer)) => Ok(answer),
            Err(error) if error.0.iter().all(is_down) => {
                Err(error).context(Error::Unreachable(name.to_owned()))
            }
            Err(error) => Err(error).context(name),
        }
    }
}

/// Repeats a request that exceeds the rate limit of the credential, which all clusters of a broker share.
pub(crate) async fn throttled<T>(
    request: impl AsyncFn() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    for _ in 0..RETRIES {
        match request().await {
            Err(error) if error.problem().is_some_and(|it| it.status == 429) => {
                tokio::time::sleep(Duration::from_secs_f64(1.0 + fraction())).await;
            }
            result => return result,
        }
    }
    request().await
}
