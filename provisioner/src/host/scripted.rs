//! An environment for unit tests: a function responds for the hosts, and sleeping only advances the clock.

use std::io::Read;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use agent::protocol::{self, Answer, Failure, Request, Told};
use config::cluster::Host;

use crate::host::cancel::CancelToken;
use crate::host::environment::{Clock, Environment};
use crate::host::remote::{Connection, Transport, Trouble};
use crate::host::state_home::StateDirectory;

/// A failure with this message also closes the connection.
pub(crate) const LOST: &str = "the connection was lost";

type Respond = dyn Fn(&str, &Request) -> Result<Answer, Failure> + Send + Sync;

/// `respond` gets the host's name and the request. The hosts belong to no cluster yet.
pub(crate) fn environment<'a>(
    respond: impl Fn(&str, &Request) -> Result<Answer, Failure> + Send + Sync + 'static,
) -> Environment<'a> {
    let state = StateDirectory::new("/dev/null".into());
    Environment {
        clock: Box::new(VirtualClock(Mutex::new(Instant::now()))),
        ..Environment::new(Hosts(Arc::new(respond)), "a test".to_owned(), state)
    }
}

struct VirtualClock(Mutex<Instant>);

impl Clock for VirtualClock {
    fn now(&self) -> Instant {
        *self.0.lock().unwrap()
    }

    fn sleep(&self, duration: Duration) {
        *self.0.lock().unwrap() += duration;
    }
}

struct Hosts(Arc<Respond>);

impl Transport for Hosts {
    fn connect(&self, host: &Host, _: &CancelToken) -> Result<Box<dyn Connection>, Trouble> {
        Ok(Box::new(Agent {
            host: host.name.clone(),
            respond: Arc::clone(&self.0),
            is_lost: AtomicBool::new(false),
        }))
    }

    /// A local process that prints the response, and discards its input.
    fn agent_command(&self, host: &Host, arguments: &[String]) -> Option<Command> {
        // Its response would depend on that input.
        if arguments == agent::storage::jobs::Job::standby_arguments() {
            return None;
        }
        let request = Request::Run(protocol::Command {
            line: arguments.to_vec(),
            ..protocol::Command::default()
        });
        let (output, status) = match (self.0)(&host.name, &request) {
            Ok(Answer::Ended(end)) => (end.stdout, end.status?),
            _ => (String::new(), 255),
        };
        let mut command = Command::new("sh");
        command.args([
            "-c",
            r#"printf %b "$0"; exec >&-; cat >/dev/null; exit $1"#,
            // An argument cannot hold a NUL.
            &output.replace('\\', r"\\").replace('\0', r"\0000"),
            &status.to_string(),
        ]);
        Some(command)
    }
}

struct Agent {
    host: String,
    respond: Arc<Respond>,
    is_lost: AtomicBool,
}

impl Connection for Agent {
    fn call(&self, request: &Request, _: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        match request {
            _ if self.is_lost() => Err(anyhow::anyhow!(LOST).into()),
            Request::Owner => Ok(Answer::Owner(None)),
            _ => (self.respond)(&self.host, request)
                .inspect_err(|it| self.is_lost.store(it.error == LOST, Ordering::Relaxed)),
        }
    }

    fn put(
        &self,
        sha256: &str,
        blake3: Option<String>,
        program: bool,
        bytes: u64,
        _: &mut dyn Read,
    ) -> Result<(), Failure> {
        let sha256 = sha256.to_owned();
        self.call(
            &Request::Put {
                sha256,
                blake3,
                bytes,
                program,
            },
            &mut |_| {},
        )
        .map(drop)
    }

    fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }
}
