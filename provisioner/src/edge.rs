//! The route registry of the edge, as its operator.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result};
use config::cluster::Registry;
use registry_client::{Client, ClientError, ClientRuntime, Credentials, first_answer};

use crate::error::Error;
use crate::pki;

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
        let credentials = Credentials {
            ca: registry.ca.clone(),
            proof: registry.credentials.clone().into(),
        };
        let clients = registry
            .addresses
            .iter()
            .map(|address| Ok(Client::new(address.parse()?, credentials.clone())))
            .collect::<Result<_>>()?;
        let runtime = ClientRuntime::new().context("create the route registry client")?;
        Ok(Self {
            runtime: Mutex::new(runtime),
            clients,
            ca: registry.ca.clone(),
        })
    }

    /// PEM of the authorities that sign the registries' certificates; `None`: the system's.
    ///
    /// # Errors
    /// If the file cannot be read, or holds none.
    pub(crate) fn authorities(&self) -> Result<Option<String>> {
        self.ca.as_deref().map(pki::read_ca).transpose()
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
        let answer = runtime.block_on(first_answer(&self.clients, question));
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
