//! Simulates another tenant's host: a network namespace on a link of its own, which the node guard treats as an uplink.
//!
//! The operator's machine cannot play that part, because it is seldom on the hosts' segment and may not change its routes. The
//! namespace has no name, so it and its link vanish with the agent.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::thread::{self, Scope};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns, unshare};

use super::run::ip;
use crate::protocol::NEIGHBOUR;

const LINK: &str = "gatehouse-test";
const GATEWAY: &str = "198.19.255.253";
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_THREADS: usize = 256;

/// The targets that respond.
pub(super) fn knock(targets: &[SocketAddr]) -> Result<Vec<SocketAddr>> {
    let responded = thread::scope(|scope| {
        let namespace = on_thread(scope, || {
            unshare(CloneFlags::CLONE_NEWNET).context("create a network namespace")?;
            ip(&format!(
                "link add eth0 type veth peer name {LINK} netns {}",
                std::process::id()
            ))?;
            ip(&format!("address add {NEIGHBOUR}/30 dev eth0"))?;
            ip("link set eth0 up")?;
            Ok(File::open("/proc/thread-self/ns/net")?)
        })?;
        ip(&format!("address add {GATEWAY}/30 dev {LINK}"))?;
        ip(&format!("link set {LINK} up"))?;
        on_thread(scope, move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET)?;
            ip(&format!("route add default via {GATEWAY}"))?;
            let responded = responding(targets);
            // Silence proves nothing on a link that does not work.
            ensure!(
                ip(&format!("neighbour show {GATEWAY}"))?.contains("lladdr"),
                "the host does not reply to ARP on {LINK}"
            );
            Ok(responded)
        })
    });
    // The kernel would do it too, but later.
    let _ = ip(&format!("link delete {LINK}"));
    responded
}

/// A namespace belongs to a thread and to what that starts.
fn on_thread<'a, T: Send + 'a>(
    scope: &'a Scope<'a, '_>,
    action: impl FnOnce() -> Result<T> + Send + 'a,
) -> Result<T> {
    scope
        .spawn(action)
        .join()
        .map_err(|_| anyhow!("the test of the firewall panicked"))?
}

fn responding(targets: &[SocketAddr]) -> Vec<SocketAddr> {
    let responded = daemon::parallel::map(targets, MAX_THREADS, |target| {
        TcpStream::connect_timeout(target, TIMEOUT)
            .err()
            .is_none_or(|it| it.kind() == ErrorKind::ConnectionRefused)
            .then_some(*target)
    });
    responded.into_iter().flatten().collect()
}
