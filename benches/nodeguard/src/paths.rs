//! The CPU time of a TCP round trip with each firewall, on the paths of a provisioned platform.

pub(crate) mod hosts;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use harness::bench::statistics::Spread;
use harness::interrupt;
use nix::time::ClockId;
use serde::{Deserialize, Serialize};

use self::hosts::{Firewall, Hosts};
use crate::window::claim;

/// Bursts of each firewall in a round.
pub(crate) const BURSTS: usize = 30;
/// Round trips of a burst.
const TRIPS: u32 = 100;

/// From where to where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Path {
    ListedAddress,
    VirtualAddress,
    SecondCard,
    ToCluster,
    PodToPod,
}

/// The medians of one round, in microseconds of CPU time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RoundTrip {
    pub(crate) path: Path,
    pub(crate) base_us: f64,
    pub(crate) plain_us: f64,
    pub(crate) guard_us: f64,
    /// nodeguard's time as a multiple of that of plain nftables, in neighbouring bursts.
    pub(crate) ratio: f64,
}

impl Path {
    pub(crate) const ALL: [Self; 5] = [
        Self::ListedAddress,
        Self::VirtualAddress,
        Self::SecondCard,
        Self::ToCluster,
        Self::PodToPod,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::ListedAddress => "Visitor to an edge host's main address",
            Self::VirtualAddress => "Visitor to its virtual address",
            Self::SecondCard => "Visitor to its second network card",
            Self::ToCluster => "Edge host to an endpoint",
            Self::PodToPod => "Pod to pod on another worker",
        }
    }
}

/// Measures on `core`. The daemons run on `daemon_core`.
pub(crate) fn measure(
    rounds: u32,
    core: usize,
    daemon_core: &'static str,
) -> Result<Vec<RoundTrip>> {
    let sites =
        [Firewall::None, Firewall::Plain, Firewall::Guard].map(|it| Hosts::new(it, daemon_core));
    let sites = sites.into_iter().collect::<Result<Vec<_>>>()?;
    let mut trips = Vec::new();
    for _ in 0..rounds {
        for path in Path::ALL {
            interrupt::check()?;
            let connections = sites
                .iter()
                .map(|it| it.connect(path))
                .collect::<Result<Vec<_>>>()
                .context(path.title())?;
            let measured = thread::spawn(move || round(path, &connections, core)).join();
            trips.push(measured.map_err(|_| anyhow!("the measuring thread panicked"))??);
        }
    }
    sites.into_iter().try_for_each(Hosts::end)?;
    Ok(trips)
}

/// `connections` are those without a firewall, with nftables and with nodeguard.
fn round(path: Path, connections: &[[TcpStream; 2]], core: usize) -> Result<RoundTrip> {
    claim(core)?;
    let mut bursts = [[0.0; 3]; BURSTS];
    for (number, times) in bursts.iter_mut().enumerate() {
        for turn in 0..times.len() {
            let index = (number + turn) % times.len();
            times[index] = burst(|| tcp_round_trip(&connections[index]))?;
        }
    }
    let median = |value: fn([f64; 3]) -> f64| {
        Spread::of(bursts.map(value))
            .expect("there are bursts")
            .median
    };
    Ok(RoundTrip {
        path,
        base_us: median(|[base, ..]| base),
        plain_us: median(|[_, plain, _]| plain),
        guard_us: median(|[.., guard]| guard),
        ratio: median(|[_, plain, guard]| guard / plain),
    })
}

/// Microseconds per exchange. The sender's thread also runs the receiver's softirq.
pub(crate) fn burst(exchange: impl Fn() -> Result<()>) -> Result<f64> {
    let now = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from);
    let began = now()?;
    for _ in 0..TRIPS {
        exchange()?;
    }
    Ok((now()? - began).as_secs_f64() * 1e6 / f64::from(TRIPS))
}

pub(crate) fn tcp_round_trip([client, server]: &[TcpStream; 2]) -> Result<()> {
    for (mut from, mut to) in [(client, server), (server, client)] {
        from.write_all(b"x")?;
        to.read_exact(&mut [0])?;
    }
    Ok(())
}
