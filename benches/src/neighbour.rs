//! The row `noisy-neighbour`: tenant B's latency and errors at a fixed rate, alone and while tenant A
//! misbehaves. Every contender has the same limits on A, in its own terms.

pub(crate) mod noise;
mod quantile;
pub(crate) mod report;
pub(crate) mod steady;

use serde::{Deserialize, Serialize};

use crate::contender::Contender;

/// Tenant A's host. Tenant B has [`crate::site::HOST`].
pub(crate) const NOISY_HOST: &str = "noisy.k8s.example.org";
/// The limit on A's requests in flight.
pub(crate) const MAX_REQUESTS: u32 = 100;
/// The limit on A's requests per second.
pub(crate) const MAX_RATE: u32 = 2_000;

/// What tenant A does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Scenario {
    Alone,
    Hang,
    Flood,
    SlowDownload,
}

impl Scenario {
    pub(crate) const ALL: [Self; 4] = [Self::Alone, Self::Hang, Self::Flood, Self::SlowDownload];

    fn title(self) -> &'static str {
        match self {
            Self::Alone => "is idle",
            Self::Hang => "has a backend that hangs",
            Self::Flood => "floods",
            Self::SlowDownload => "downloads slowly",
        }
    }
}

/// Everything that the row measured.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    pub(crate) windows: Vec<Window>,
}

/// What tenant B saw in one window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) scenario: Scenario,
    pub(crate) round: u32,
    pub(crate) contender: Contender,
    pub(crate) requests: u32,
    pub(crate) errors: u32,
    /// See [`steady::Latencies::typical_p99`].
    pub(crate) p99_us: Option<u32>,
    /// Of all requests that succeeded, in microseconds.
    pub(crate) whole_p99_us: Option<u32>,
}
