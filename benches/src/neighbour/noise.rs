//! Tenant A: its clients and its backend. They share a core with tenant B's, at the lowest priority.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{NOISY_HOST, Scenario};
use crate::backend::{self, HUGE, SMALL};
use crate::load::Target;
use crate::load::exchange::{Connection, Version, client};
use crate::process::{self, Cores, Process};

/// Connections that wait for the hung backend, or download slowly.
pub(crate) const CROWD: usize = 300;
/// Connections of the flood.
pub(crate) const FLOODERS: usize = 32;
/// Each tick replaces the oldest connection of the crowd.
const TICK: Duration = Duration::from_millis(10);
/// Time for the flood to connect and use up its burst.
const RAMP: Duration = Duration::from_secs(1);

/// Runs `measure` while tenant A, whose backend is at `address`, does what a scenario says.
pub(crate) fn during<T>(
    scenario: Scenario,
    address: SocketAddr,
    target: &Target,
    home: &Path,
    cores: Cores,
    measure: impl FnOnce() -> Result<T>,
) -> Result<T> {
    let start_backend = || -> Result<Process> {
        let backend = backend::start(address, None, home, cores)?;
        for pid in backend.pids()? {
            run_when_idle(pid)?;
        }
        Ok(backend)
    };
    match scenario {
        Scenario::Alone => measure(),
        Scenario::Hang => {
            // The kernel completes connections that nobody ever accepts or reads.
            let _backend = TcpListener::bind(address).context("the hung backend")?;
            with_crowd(SMALL, target, measure)
        }
        Scenario::SlowDownload => {
            let _backend = start_backend()?;
            with_crowd(HUGE, target, measure)
        }
        Scenario::Flood => {
            let _backend = start_backend()?;
            let mut command = process::command("chrt");
            command
                .args(["--idle", "0", "h2load", "--h1", "--duration=600"])
                .arg(format!("--clients={FLOODERS}"))
                .arg(format!("--connect-to={}", target.https))
                .arg(format!("https://{NOISY_HOST}{SMALL}"));
            let mut flood = Process::start("flood", &command, cores.rig, home)?;
            thread::sleep(RAMP);
            let measured = measure();
            flood.check()?;
            measured
        }
    }
}

/// Keeps [`CROWD`] requests for a path open while `measure` runs.
fn with_crowd<T>(path: &str, target: &Target, measure: impl FnOnce() -> Result<T>) -> Result<T> {
    let config = client(Version::Tls13, &target.authority)?;
    let done = &AtomicBool::new(false);
    let (full, is_full) = mpsc::channel();
    let crowd = move || -> Result<()> {
        run_when_idle(nix::unistd::gettid().as_raw().unsigned_abs())?;
        let join = || -> Result<Connection> {
            let mut connection = Connection::open(target.https, &config, NOISY_HOST)?;
            connection.send(NOISY_HOST, path)?;
            Ok(connection)
        };
        let mut open = (0..CROWD)
            .map(|_| join())
            .collect::<Result<VecDeque<_>>>()?;
        full.send(())?;
        for tick in (0..10).cycle().take_while(|_| !done.load(Relaxed)) {
            open.pop_front();
            open.push_back(join()?);
            if tick == 0 {
                open.iter_mut().try_for_each(Connection::read_a_little)?;
            }
            thread::sleep(TICK);
        }
        Ok(())
    };
    thread::scope(|scope| {
        let crowd = scope.spawn(crowd);
        let measured = is_full.recv().map_err(Into::into).and_then(|()| measure());
        done.store(true, Relaxed);
        crowd
            .join()
            .expect("the crowd does not panic")
            .context("tenant A")?;
        measured
    })
}

/// Tenant A would otherwise inherit the real-time priority of tenant B's client.
fn run_when_idle(thread: u32) -> Result<()> {
    process::schedule(&["--idle", "--pid", "0"], thread)
}
