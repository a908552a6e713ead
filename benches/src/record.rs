//! What a run measured, as it goes into router.json: nothing in here is computed.

use std::collections::BTreeMap;

use harness::bench::machine::Machine;
use serde::{Deserialize, Serialize};

use crate::contender::Contender;
use crate::load::exchange::Choice;
use crate::neighbour;
use crate::row::Row;

/// One run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) machine: Machine,
    pub(crate) settings: Settings,
    /// The client of the keep-alive rows.
    pub(crate) client: String,
    pub(crate) contenders: Vec<Participant>,
    pub(crate) configurations: BTreeMap<Row, BTreeMap<Contender, String>>,
    pub(crate) windows: Vec<Window>,
    /// One more window for each CPU row and contender, whose `used` is a number of system calls.
    pub(crate) system_calls: Vec<Window>,
    pub(crate) neighbour: neighbour::Results,
    pub(crate) discarded: Vec<Discarded>,
}

/// How the run was asked for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) rounds: u32,
    pub(crate) seconds: f64,
    pub(crate) idle_connections: u32,
    /// Core of client and backend.
    pub(crate) rig_core: usize,
    /// Core of the contenders.
    pub(crate) contender_core: usize,
}

/// A contender and how it was set up.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Participant {
    pub(crate) contender: Contender,
    pub(crate) version: String,
    /// Forwarding fields as they reached the backend, `Name: value`.
    pub(crate) forwarded: Vec<String>,
    /// What it chose when a client offered TLS 1.3, and TLS 1.2.
    pub(crate) tls: Vec<Choice>,
}

/// One window without a failed request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) row: Row,
    pub(crate) round: u32,
    pub(crate) contender: Contender,
    /// What `used` is divided by: requests, connections, or 1.
    pub(crate) count: u32,
    /// Nanoseconds or bytes, as the row's unit says.
    pub(crate) used: u64,
    /// How long the load took.
    pub(crate) wall_ns: u64,
}

/// A window that does not count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Discarded {
    pub(crate) row: Row,
    pub(crate) round: u32,
    pub(crate) contender: Contender,
    pub(crate) reason: String,
}

impl Window {
    /// Nanoseconds per request, or bytes per connection.
    pub(crate) fn cost(&self) -> f64 {
        self.used as f64 / f64::from(self.count)
    }
}
