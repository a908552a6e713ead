//! Makes a [`Call`].

mod etcd;
pub(crate) mod kubernetes;

use std::fs::{File, TryLockError};
use std::time::Duration;

use anyhow::{Context as _, Result};
use daemon::files;
use hyper::Method;

use super::get::block_on;
use super::run;
use crate::call::Call;
use crate::facts::CommandFact;
use crate::protocol::Command;

/// A failure that has a status code.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Refusal(i32, String);

/// One request to a server may take half of the time.
pub(super) fn make(call: &Call, seconds: u64) -> CommandFact {
    let total = Duration::from_secs(seconds);
    let send = |method, path, body| block_on(kubernetes::request(method, path, body, total / 2));
    let result = match call {
        Call::Command(line) => {
            let command = Command {
                line: line.clone(),
                seconds,
                ..Command::default()
            };
            return run::run(&command, || false);
        }
        Call::File(path) => match files::read_with_mode(path.as_ref(), run::MOST_OUTPUT as u64) {
            Ok((bytes, _)) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) => Err(Refusal(1, format!("{path}: {error}")).into()),
        },
        Call::IsLocked(path) => match File::open(path).map(|file| file.try_lock_shared()) {
            Ok(Err(TryLockError::WouldBlock)) => Ok(String::new()),
            _ => Err(Refusal(1, format!("{path} is not locked")).into()),
        },
        Call::Get(path) => send(Method::GET, path, None),
        Call::Post(path, object) => send(Method::POST, path, Some(object)),
        Call::Patch(path, patch) => send(Method::PATCH, path, Some(patch)),
        Call::DeleteCollection { path, labels } => {
            block_on(kubernetes::delete_collection(path, labels, total / 2))
        }
        Call::List(list) => block_on(within(total, kubernetes::list(list, total / 2))),
        Call::Etcd(read) => block_on(etcd::read(read, total / 2)),
        Call::EtcdRestrict(restriction) => block_on(etcd::restrict(restriction, total / 2)),
    };
    let (status, stdout, stderr) = match result {
        Ok(output) => (Some(0), output, String::new()),
        Err(error) => (status_of(&error), String::new(), format!("{error:#}")),
    };
    CommandFact {
        status,
        stdout,
        stderr,
    }
}

fn status_of(error: &anyhow::Error) -> Option<i32> {
    error.downcast_ref().map(|Refusal(status, _)| *status)
}

async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    let result = tokio::time::timeout(timeout, work).await.ok();
    result.with_context(|| format!("no response in {} s", timeout.as_secs()))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_regular_file_within_the_limit_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let status = |path: &str| make(&Call::File(path.to_owned()), 10).status;
        for (bytes, expected) in [(run::MOST_OUTPUT, 0), (run::MOST_OUTPUT + 1, 1)] {
            file.as_file().set_len(bytes as u64).unwrap();
            assert_eq!(status(file.path().to_str().unwrap()), Some(expected));
        }
        assert_eq!(status("/dev/null"), Some(1));
    }
}
