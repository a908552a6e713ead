//! The boundary between operations and hosts. SSH implements it; tests record, replay and fail calls here.

use std::io::Read;
use std::process::Command;

use agent::protocol::{Answer, Failure, Request, Told};
use config::cluster::Host;

use super::{Client, Remote, Trouble, ssh};
use crate::host::cancel::CancelToken;

/// Gives the data disk of the named worker so many bytes more room.
pub type DiskEnlarger<'a> = dyn Fn(&str, u64) -> anyhow::Result<()> + Send + Sync + 'a;

/// Opens connections to hosts.
pub trait Transport: Send + Sync {
    /// Connects to a host and starts its agent.
    ///
    /// # Errors
    /// The cause, with advice.
    fn connect(&self, host: &Host, cancel: &CancelToken) -> Result<Box<dyn Connection>, Trouble>;

    /// Checks that a host accepts a new connection, and not only a session on a shared one.
    ///
    /// # Errors
    /// As [`Transport::connect`].
    fn probe(&self, host: &Host) -> Result<(), Trouble> {
        self.connect(host, &CancelToken::default()).map(drop)
    }

    /// A command that runs the agent with these arguments on a connected host, for bulk data. `None`: there is no such command.
    fn agent_command(&self, _host: &Host, _arguments: &[String]) -> Option<Command> {
        None
    }

    /// What an operator types to run a command on a host as root.
    fn ssh_line(&self, host: &Host, command: &str) -> String {
        ssh::Route::new(host, None).typed_as_root(command)
    }

    /// How the hosts' provider is asked for larger data disks. `None`: it cannot be reached from here.
    fn disk_enlarger(&self) -> Option<&DiskEnlarger<'_>> {
        None
    }
}

/// A connection to one host's agent. Dropping it releases the host's lock.
pub trait Connection: Send + Sync {
    /// Sends a request and waits for the response. `progress` receives the agent's messages meanwhile.
    ///
    /// # Errors
    /// The agent reports a failure, or the connection is lost.
    fn call(&self, request: &Request, progress: &mut dyn FnMut(&Told)) -> Result<Answer, Failure>;

    /// Uploads an item to the host's store, as [`Request::Put`] describes.
    ///
    /// # Errors
    /// As [`Connection::call`], or `content` is shorter than `bytes`.
    fn put(
        &self,
        sha256: &str,
        blake3: Option<String>,
        is_binary: bool,
        bytes: u64,
        content: &mut dyn Read,
    ) -> Result<(), Failure>;

    /// Whether every further call will fail.
    fn is_lost(&self) -> bool;
}

impl Transport for Client {
    fn connect(&self, host: &Host, cancel: &CancelToken) -> Result<Box<dyn Connection>, Trouble> {
        Ok(Box::new(Remote::connect(host, self, cancel)?))
    }

    fn probe(&self, host: &Host) -> Result<(), Trouble> {
        Remote::probe(host, self)
    }

    fn agent_command(&self, host: &Host, arguments: &[String]) -> Option<Command> {
        Some(self.script_command(host, &ssh::job_script(&self.executable, arguments)))
    }

    fn ssh_line(&self, host: &Host, command: &str) -> String {
        ssh::Route::new(host, self.ssh_config.as_deref()).typed_as_root(command)
    }
}

impl Client {
    fn script_command(&self, host: &Host, script: &str) -> Command {
        match self.is_here {
            true => ssh::here(script),
            false => ssh::Route::new(host, self.ssh_config.as_deref()).command(script),
        }
    }
}

impl Connection for Remote {
    fn call(&self, request: &Request, progress: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        self.call(request, progress)
    }

    fn put(
        &self,
        sha256: &str,
        blake3: Option<String>,
        is_binary: bool,
        bytes: u64,
        content: &mut dyn Read,
    ) -> Result<(), Failure> {
        self.put(sha256, blake3, is_binary, bytes, content)
    }

    fn is_lost(&self) -> bool {
        self.is_lost()
    }
}
