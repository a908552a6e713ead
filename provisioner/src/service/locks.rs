//! The broker's transport, which marks its locks as a broker's and notes who holds those that it is refused.
//!
//! An operation's error has only the holder's name as text, and a locked worker is skipped without any error.

use std::io::Read;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use agent::protocol::{Answer, HolderKind, Request, Told};
use broker::model::failure::LockHolder;
use config::cluster::Host;

use crate::host::cancel::CancelToken;
use crate::host::remote::{Connection, DiskEnlarger, Failure, Transport, Trouble};

/// A lock that an operation was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RefusedLock {
    pub(super) host: String,
    pub(super) holder: LockHolder,
}

/// An operation's refused locks, oldest first.
pub(super) type RefusedLocks = Arc<Mutex<Vec<RefusedLock>>>;

pub(super) struct BrokerTransport<'a, T> {
    pub(super) inner: T,
    pub(super) refused: RefusedLocks,
    pub(super) enlarge_disk: Box<DiskEnlarger<'a>>,
}

struct BrokerConnection {
    inner: Box<dyn Connection>,
    host: String,
    refused: RefusedLocks,
}

impl<T: Transport> Transport for BrokerTransport<'_, T> {
    fn connect(&self, host: &Host, cancel: &CancelToken) -> Result<Box<dyn Connection>, Trouble> {
        Ok(Box::new(BrokerConnection {
            inner: self.inner.connect(host, cancel)?,
            host: host.name.clone(),
            refused: Arc::clone(&self.refused),
        }))
    }

    fn probe(&self, host: &Host) -> Result<(), Trouble> {
        self.inner.probe(host)
    }

    fn agent_command(&self, host: &Host, arguments: &[String]) -> Option<Command> {
        self.inner.agent_command(host, arguments)
    }

    fn ssh_line(&self, host: &Host, command: &str) -> String {
        self.inner.ssh_line(host, command)
    }

    fn disk_enlarger(&self) -> Option<&DiskEnlarger<'_>> {
        Some(&*self.enlarge_disk)
    }
}

impl Connection for BrokerConnection {
    fn call(&self, request: &Request, progress: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
        if !matches!(request, Request::Lock { .. }) {
            return self.inner.call(request, progress);
        }
        self.inner.call(&Request::ActForBroker, progress)?;
        match self.inner.call(request, progress)? {
            Answer::HeldBy(kind, message) => {
                let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
                refused.push(RefusedLock {
                    host: self.host.clone(),
                    holder: match kind {
                        Some(HolderKind::Broker) => LockHolder::Broker,
                        Some(HolderKind::Operator) => LockHolder::Operator,
                        None => LockHolder::Unknown,
                    },
                });
                Ok(Answer::Held(message))
            }
            answer => Ok(answer),
        }
    }

    fn put(
        &self,
        sha256: &str,
        blake3: Option<String>,
        is_binary: bool,
        bytes: u64,
        content: &mut dyn Read,
    ) -> Result<(), Failure> {
        self.inner.put(sha256, blake3, is_binary, bytes, content)
    }

    fn is_lost(&self) -> bool {
        self.inner.is_lost()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// The agent of a host that a broker has locked.
    #[derive(Default)]
    struct LockedHost {
        acts_for_broker: AtomicBool,
    }

    impl Connection for LockedHost {
        fn call(&self, request: &Request, _: &mut dyn FnMut(&Told)) -> Result<Answer, Failure> {
            let is_announcement = matches!(request, Request::ActForBroker);
            Ok(
                match self
                    .acts_for_broker
                    .fetch_or(is_announcement, Ordering::Relaxed)
                {
                    _ if is_announcement => Answer::Nothing,
                    true => Answer::HeldBy(Some(HolderKind::Broker), "held".to_owned()),
                    false => Answer::Held("held".to_owned()),
                },
            )
        }

        fn put(
            &self,
            _: &str,
            _: Option<String>,
            _: bool,
            _: u64,
            _: &mut dyn Read,
        ) -> Result<(), Failure> {
            Err(anyhow::anyhow!("the host is locked").into())
        }

        fn is_lost(&self) -> bool {
            false
        }
    }

    #[test]
    fn the_holder_is_noted_and_the_operation_gets_the_usual_refusal() {
        let connection = BrokerConnection {
            inner: Box::new(LockedHost::default()),
            host: "worker-2".to_owned(),
            refused: RefusedLocks::default(),
        };
        let lock = Request::Lock {
            cluster: agent::identity::Identity::default(),
            holder: "the broker".to_owned(),
            command: "restore".to_owned(),
            force: false,
            generation: None,
        };
        let answer = connection.call(&lock, &mut |_| {}).unwrap();
        assert!(matches!(answer, Answer::Held(message) if message == "held"));
        let expected = RefusedLock {
            host: "worker-2".to_owned(),
            holder: LockHolder::Broker,
        };
        assert_eq!(*connection.refused.lock().unwrap(), [expected]);
    }
}
