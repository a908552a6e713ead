//! Waiting until something works, with a word now and then about why it does not yet.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

use super::get::{self, Trust};
use super::tree::Tree;
use super::{run, unit};
use crate::component::Probe;
use crate::protocol::{Command, Failure};

/// How often the other side hears why it still waits.
const WORD: Duration = Duration::from_secs(5);
/// The pause between two probes is a tenth of the time so far, between these two: what takes long need not be known to the
/// moment.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How long one probe may take.
const PROBE_SECONDS: u64 = 5;

/// Waits until the probe succeeds. `told` gets the seconds so far and the last error, and says whether to go on.
pub(crate) fn wait(
    tree: &Tree,
    what: &str,
    probe: &Probe,
    unit: Option<&str>,
    limit: Duration,
    mut told: impl FnMut(Option<(u64, &str)>) -> bool,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut word = WORD;
    loop {
        let Err(error) = try_once(tree, probe) else {
            return Ok(());
        };
        let error = format!("{error:#}");
        let passed = begun.elapsed();
        if passed >= limit {
            return Err(Failure {
                error: match limit.as_secs() {
                    0 => format!("{what} is not ready: {error}"),
                    seconds => format!("timed out after {seconds} s waiting for {what}: {error}"),
                },
                log: unit.map(unit::last_lines).unwrap_or_default(),
            });
        }
        let due = passed >= word;
        if due {
            word = passed + WORD;
        }
        if !told(due.then_some((passed.as_secs(), &error))) {
            return Err(anyhow!("stopped waiting for {what}: the provisioner disconnected").into());
        }
        let pause = (passed / 10).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        thread::sleep(pause.min(limit - passed));
    }
}

fn try_once(tree: &Tree, probe: &Probe) -> Result<()> {
    match probe {
        Probe::Get { url, ca, identity } => {
            let at = |path: &Option<String>| -> Result<Option<PathBuf>> {
                path.as_deref().map(|it| tree.at(it)).transpose()
            };
            let identity = at(identity)?;
            // Read each time: what is waited for may have to write them first.
            let trust = at(ca)?.map(|it| Trust::read(&it, identity.as_deref()));
            let patience = Duration::from_secs(PROBE_SECONDS);
            get::get(url, trust.transpose()?.as_ref(), patience)
        }
        Probe::Command(line) => {
            let command = Command {
                line: line.clone(),
                seconds: PROBE_SECONDS,
                ..Command::default()
            };
            let fact = run::run(&command, || false);
            match fact.status {
                Some(0) => Ok(()),
                _ => {
                    // Whole lines are long: the program's name and the end of what it said tell as much.
                    let program = line.first().and_then(|it| it.rsplit('/').next());
                    let said = run::complaint(&fact);
                    let last = said.lines().next_back().unwrap_or_default();
                    Err(anyhow!("{}: {last}", program.unwrap_or_default()))
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    #[test]
    fn it_is_waited_for_until_it_works_or_nobody_waits() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("there");
        let line = ["test", "-e", file.to_str().unwrap()].map(str::to_owned);
        let probe = Probe::Command(line.to_vec());
        let tree = Tree::new("/");
        let wait = |seconds: u64, told: &dyn Fn() -> bool| {
            let limit = Duration::from_secs(seconds);
            wait(&tree, "a file", &probe, None, limit, |_| told())
        };
        let late = wait(0, &|| true).unwrap_err();
        assert!(late.error.starts_with("a file is not ready: "), "{late}");
        let left = wait(60, &|| false).unwrap_err();
        assert!(left.error.contains("stopped waiting"), "{left}");
        let probes = Cell::new(0);
        let appears = || {
            probes.set(probes.get() + 1);
            if probes.get() == 2 {
                std::fs::write(&file, "").unwrap();
            }
            true
        };
        wait(60, &appears).unwrap();
        assert_eq!(probes.get(), 2);
    }

    #[test]
    fn whoever_says_nothing_gave_no_answer_in_time() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", silent.local_addr().unwrap());
        let error = get::get(&url, None, Duration::from_millis(50)).unwrap_err();
        assert_eq!(format!("{error:#}"), "timed out waiting for a response");
    }

    #[test]
    fn only_status_200_is_an_answer() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/readyz?verbose", listener.local_addr().unwrap());
        let answers = [
            "200 OK\r\n\r\nok",
            "500 No\r\n\r\n[+]a ok\n[-]etcd failed\n",
        ];
        let server = thread::spawn(move || {
            for answer in answers {
                let (mut client, _) = listener.accept().unwrap();
                let mut asked = [0; 1024];
                let read = client.read(&mut asked).unwrap();
                assert!(asked[..read].starts_with(b"GET /readyz?verbose HTTP/1.1\r\n"));
                write!(client, "HTTP/1.1 {answer}").unwrap();
            }
        });
        let patience = Duration::from_secs(10);
        get::get(&url, None, patience).unwrap();
        let error = get::get(&url, None, patience).unwrap_err().to_string();
        assert_eq!(error, "status 500: [-]etcd failed");
        server.join().unwrap();
        assert!(get::get(&url, None, patience).is_err(), "nobody is there");
        assert!(get::get("https://127.0.0.1:1/", None, patience).is_err());
    }
}
