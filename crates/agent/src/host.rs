//! `provisioner agent`: the provisioner's hands and eyes on a host. It runs as root at the end of an SSH connection,
//! answers [requests](crate::protocol) one after the other, and ends with the connection.
//!
//! Everything may be asked again after it was broken off: files are there whole or not at all, and what is made is noted
//! in a receipt before it is made.

pub(crate) mod call;
pub(crate) mod edge;
mod facts;
mod files;
pub(crate) mod get;
mod line;
pub mod local;
pub(crate) mod lock;
mod neighbour;
mod owner;
mod ping;
mod receipt;
mod reset;
mod routes;
mod rules;
pub(crate) mod run;
mod store;
mod traces;
pub(crate) mod tree;
pub(crate) mod unit;
mod users;
pub(crate) mod wait;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

pub use self::facts::certificates::look as certificate_facts;
use self::line::{Incoming, Output};
use self::lock::Lock;
pub use self::tree::Tree;
use self::unit::Stale;
use crate::protocol::{Answer, Failure, HEARTBEAT, HolderKind, Peer, Request, Told};

/// How long an application may take to answer a question of ours.
const ASK_PATIENCE: Duration = Duration::from_secs(5);

/// Answers requests until `input` ends.
///
/// # Errors
/// If a line is no request, or answers cannot be written.
pub(crate) fn serve(
    input: impl Read + Send + 'static,
    output: impl Write + Send + 'static,
) -> Result<()> {
    let (incoming, peer) = line::listen(input);
    // Its end stops the heartbeat.
    let (_alive, ended) = channel();
    let mut agent = Agent {
        tree: Tree::new("/"),
        incoming,
        peer,
        output: Output::new(output, ended),
        lock: None,
        holder_kind: HolderKind::Operator,
        stale: Stale::default(),
        received: BTreeSet::new(),
    };
    let served = agent.serve();
    // Given back before anything else: somebody may wait for it.
    agent.lock = None;
    reset::leave_no_trace(&agent.tree);
    served
}

struct Agent {
    tree: Tree,
    incoming: Receiver<Incoming>,
    peer: Arc<Peer>,
    output: Output,
    lock: Option<Lock>,
    holder_kind: HolderKind,
    stale: Stale,
    /// Items that this connection has put into the store. Nothing links to a snapshot that waits to be restored.
    received: BTreeSet<String>,
}

impl Agent {
    fn serve(&mut self) -> Result<()> {
        while let Ok(incoming) = self.incoming.recv() {
            let request = match incoming {
                Incoming::Request(request) => request,
                Incoming::Bytes(_) => bail!("received data without a request"),
                Incoming::Broken(error) => bail!("invalid request: {error}"),
            };
            let told = match self.answer(request) {
                Ok(answer) => Told::Done(answer),
                Err(Failure { error, log }) => Told::Failed { error, log },
            };
            if let Err(error) = self.output.tell(&told) {
                // Whoever asked is gone, which ends the input, too.
                return if self.peer.is_gone() {
                    Ok(())
                } else {
                    Err(error).context("answer")
                };
            }
        }
        Ok(())
    }

    fn answer(&mut self, request: Request) -> Result<Answer, Failure> {
        match request {
            Request::Facts(query) => {
                let facts = facts::gather(&self.tree, &query)?;
                return Ok(Answer::Facts(Box::new(facts)));
            }
            Request::Owner => {
                owner::require_data_disk(&self.tree)?;
                return Ok(Answer::Owner(owner::read(&self.tree)?));
            }
            Request::Lock {
                cluster,
                holder,
                command,
                force,
                generation,
            } => {
                self.lock = None;
                owner::check(&self.tree, &cluster)?;
                let peer = Arc::clone(&self.peer);
                let (begun, mut word) = (Instant::now(), HEARTBEAT);
                let waits = |holder: &str| {
                    let passed = begun.elapsed();
                    if passed >= word {
                        word = passed + HEARTBEAT;
                        let _ = self.output.tell(&Told::Waiting {
                            what: "the lock".to_owned(),
                            seconds: passed.as_secs(),
                            error: format!(
                                "{holder} has disconnected, but its last operation is still \
                                 running"
                            ),
                        });
                    }
                };
                let kind = self.holder_kind;
                let lock = match Lock::take(&self.tree, holder, kind, command, force, peer, waits) {
                    Ok(lock) => lock,
                    Err(error) => {
                        let held: lock::Held = error.downcast()?;
                        return Ok(match kind {
                            HolderKind::Broker => Answer::HeldBy(held.kind(), held.to_string()),
                            HolderKind::Operator => Answer::Held(held.to_string()),
                        });
                    }
                };
                // The previous holder may have claimed the host meanwhile.
                owner::check(&self.tree, &cluster)?;
                if let Some(generation) = generation {
                    owner::follow(&self.tree, generation)?;
                }
                self.lock = Some(lock);
            }
            Request::ActForBroker => self.holder_kind = HolderKind::Broker,
            Request::Unlock => self.lock = None,
            Request::Lacks(items) => return Ok(Answer::Lacks(store::lacks(&self.tree, items)?)),
            Request::Put {
                sha256,
                blake3,
                bytes,
                program,
            } => {
                self.put(&sha256, blake3.as_deref(), bytes, program)?;
                self.received.insert(sha256);
            }
            Request::Prune(mut wanted) => {
                self.may_change()?;
                wanted.extend(self.received.iter().cloned());
                return Ok(Answer::Removed(store::prune(&self.tree, &wanted)?));
            }
            Request::Write(files) => {
                self.may_change()?;
                let written = files::write(&self.tree, &files);
                // Also after a failure: some may have been written.
                files.iter().for_each(|it| self.stale.note(&it.path));
                written?;
            }
            Request::Remove(paths) => {
                self.may_change()?;
                paths.iter().for_each(|it| self.stale.note(it));
                return Ok(Answer::Removed(files::remove(&self.tree, &paths)?));
            }
            Request::Leaves(traces) => {
                self.may_change()?;
                traces::note(&self.tree, traces)?;
            }
            Request::Run(command) => {
                let stop = || self.lock.as_ref().is_some_and(Lock::is_lost);
                return Ok(Answer::Ended(run::run(&command, stop)));
            }
            Request::Call(call, seconds) => return Ok(Answer::Ended(call::make(&call, seconds))),
            Request::Edge(task) => return Ok(Answer::Text(edge::perform(&task)?)),
            Request::Unit { name, action } => {
                self.may_change()?;
                let stop = || self.lock.as_ref().is_some_and(Lock::is_lost);
                unit::act(&self.tree, &name, action, &mut self.stale, stop)?;
            }
            Request::Wait {
                what,
                probe,
                unit,
                seconds,
            } => {
                let limit = Duration::from_secs(seconds);
                let told = |word: Option<(u64, &str)>| {
                    let said = word.map(|(seconds, error)| {
                        self.output.tell(&Told::Waiting {
                            what: what.clone(),
                            seconds,
                            error: error.to_owned(),
                        })
                    });
                    !self.peer.is_gone() && said.is_none_or(|it| it.is_ok())
                };
                wait::wait(&self.tree, &what, &probe, unit.as_deref(), limit, told)?;
            }
            Request::Ask {
                url,
                host,
                server_name,
            } => {
                let trust = server_name.map(|name| get::Trust::cluster_server(&self.tree, name));
                let trust = trust.transpose()?;
                let status = get::status(&url, &host, trust.as_ref(), ASK_PATIENCE)?;
                return Ok(Answer::Text(status));
            }
            Request::Ping(addresses) => return Ok(Answer::Reached(ping::ping(&addresses)?)),
            Request::Knock(targets) => {
                self.may_change()?;
                return Ok(Answer::Responded(neighbour::knock(&targets)?));
            }
            Request::Read(path) => return Ok(Answer::Text(files::read(&self.tree, &path)?)),
            Request::Piece { path, offset } => {
                return Ok(Answer::Text(files::piece(&self.tree, &path, offset)?));
            }
            Request::Reset => {
                self.may_change()?;
                return Ok(Answer::Removed(reset::reset(&self.tree)?));
            }
        }
        Ok(Answer::Nothing)
    }

    /// Whoever changes the host holds its lock, and still does.
    fn may_change(&self) -> Result<()> {
        match &self.lock {
            Some(lock) => lock.check(),
            None => bail!("cannot change the host without the lock"),
        }
    }

    fn put(&self, sha256: &str, blake3: Option<&str>, mut left: u64, program: bool) -> Result<()> {
        let mut chunk = || {
            if left == 0 {
                return None;
            }
            // Anything else is the end of the input. What was received is not the item, then.
            let Ok(Incoming::Bytes(bytes)) = self.incoming.recv() else {
                return None;
            };
            left = left.saturating_sub(bytes.len() as u64);
            Some(bytes)
        };
        let taken = self
            .may_change()
            .and_then(|()| store::put(&self.tree, sha256, blake3, program, &mut chunk));
        // They are on their way, wanted or not.
        while chunk().is_some() {}
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader, PipeWriter, pipe};
    use std::thread::{self, JoinHandle};

    use super::*;
    use crate::protocol::Command;

    struct Line {
        input: Option<PipeWriter>,
        output: BufReader<PipeReader>,
        agent: JoinHandle<Result<()>>,
    }

    impl Line {
        fn new() -> Self {
            let (theirs, input) = pipe().unwrap();
            let (output, own) = pipe().unwrap();
            Self {
                input: Some(input),
                output: BufReader::new(output),
                agent: thread::spawn(move || serve(theirs, own)),
            }
        }

        fn ask(&mut self, request: &Request, bytes: &[u8]) -> Told {
            let input = self.input.as_mut().unwrap();
            serde_json::to_writer(&mut *input, request).unwrap();
            input.write_all(b"\n").unwrap();
            input.write_all(bytes).unwrap();
            loop {
                let mut line = String::new();
                self.output.read_line(&mut line).unwrap();
                if line != "\n" {
                    return serde_json::from_str(&line).unwrap();
                }
            }
        }
    }

    #[test]
    fn requests_are_answered_in_their_order_until_the_input_ends() {
        let mut line = Line::new();
        // Refused, and its bytes are no requests.
        let put = Request::Put {
            sha256: "0".repeat(64),
            blake3: None,
            bytes: 1_000_000,
            program: false,
        };
        let Told::Failed { error, .. } = line.ask(&put, &vec![b'\n'; 1_000_000]) else {
            panic!("put without the lock");
        };
        assert_eq!(error, "cannot change the host without the lock");
        let run = Request::Run(Command {
            line: vec!["echo".into(), "a".into()],
            seconds: 10,
            ..Command::default()
        });
        let Told::Done(Answer::Ended(fact)) = line.ask(&run, b"\n\n") else {
            panic!("no answer to a command");
        };
        assert_eq!((fact.status, fact.stdout.as_str()), (Some(0), "a\n"));
        line.input = None;
        line.agent.join().unwrap().unwrap();
    }

    #[test]
    fn whoever_waits_for_nobody_stops_waiting() {
        let mut line = Line::new();
        let wait = Request::Wait {
            what: "nothing".into(),
            probe: crate::component::Probe::Command(vec!["false".into()]),
            unit: None,
            seconds: 600,
        };
        let mut input = line.input.take().unwrap();
        serde_json::to_writer(&mut input, &wait).unwrap();
        input.write_all(b"\n").unwrap();
        drop(input);
        // The test's own limit would notice otherwise.
        line.agent.join().unwrap().unwrap();
    }

    #[test]
    fn what_is_no_request_ends_it() {
        let mut line = Line::new();
        let input = line.input.as_mut().unwrap();
        input.write_all(b"{\"reset-everything\":1}\n").unwrap();
        assert!(line.agent.join().unwrap().is_err());
    }
}
