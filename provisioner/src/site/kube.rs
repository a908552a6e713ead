//! The Kubernetes API, as the cluster's administrator: `kubectl` on a master.

use std::time::Duration;

use anyhow::{Context as _, Result};

use super::{COMMAND_SECONDS, Site};
use crate::error::Error;
use crate::protocol::Request;
use crate::render::admin::{self, kubectl};

/// How long API servers may be too busy to answer.
const API_PATIENCE: Duration = Duration::from_secs(60);

/// Runs `kubectl` on a master.
#[derive(Clone, Copy)]
pub(crate) struct Kube<'a> {
    site: &'a Site<'a>,
    /// `None`: each call looks for one.
    master: Option<&'a str>,
}

impl<'a> Kube<'a> {
    pub(super) fn new(site: &'a Site<'a>) -> Self {
        Self { site, master: None }
    }

    /// Uses this master, without waiting for its API server.
    #[must_use]
    pub(crate) fn on(self, master: &'a str) -> Self {
        Self {
            master: Some(master),
            ..self
        }
    }

    /// Runs kubectl, and returns its standard output.
    ///
    /// # Errors
    /// As [`Kube::master`] and [`Site::run`].
    pub(crate) fn run(self, arguments: &[&str], input: &str) -> Result<String> {
        self.run_for(arguments, input, COMMAND_SECONDS)
    }

    /// As [`Kube::run`], with another timeout.
    ///
    /// # Errors
    /// As [`Kube::run`].
    pub(crate) fn run_for(self, arguments: &[&str], input: &str, seconds: u64) -> Result<String> {
        let line = kubectl(arguments);
        let line: Vec<&str> = line.iter().map(String::as_str).collect();
        self.site.run_for(&self.master()?, &line, input, seconds)
    }

    /// A master whose API server answers. One on a busy host is waited for.
    ///
    /// # Errors
    /// If none does in time.
    pub(crate) fn master(self) -> Result<String> {
        if let Some(master) = self.master {
            return Ok(master.to_owned());
        }
        // Looked at once: another master may answer.
        let asked = Request::Wait {
            what: "its API server".to_owned(),
            probe: admin::api_answers(),
            unit: None,
            seconds: 0,
        };
        let first = self.site.masters().next().context("there is no master")?;
        let probe = |master: &str| {
            self.site
                .call(master, asked.clone())
                .map(|_| master.to_owned())
        };
        let any = || {
            self.site
                .masters()
                .skip(1)
                .fold(probe(first), |found, it| found.or_else(|_| probe(it)))
        };
        self.site
            .poll(first, "an API server", API_PATIENCE)
            .retry(any)?
            .context(Error::Unreachable("no API server is ready".to_owned()))
    }
}
