//! What is measured.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::contender::Setup;

/// The most rounds of the rows that start a new process for each window, which takes long.
pub(crate) const RESTART_ROUNDS: u32 = 7;

/// One kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Row {
    /// `h1` with mutual TLS to the backend.
    MtlsH1,
    /// `h2` with mutual TLS to the backend.
    MtlsH2,
    /// `body-h1` with mutual TLS to the backend.
    MtlsBodyH1,
    /// `body-h2` with mutual TLS to the backend.
    MtlsBodyH2,
    /// HTTP/3 with mutual TLS to the backend, 1 KiB responses.
    MtlsH3,
    /// The same with 64 KiB responses.
    MtlsBodyH3,
    /// `mtls-h1` for 1,000 tenants in turn, with the access log on.
    Tenants,
    /// `memory` with mutual TLS to the backend.
    MtlsMemory,
    /// Plain HTTP/1.1, answered with a redirect.
    Redirect,
    /// TLS and HTTP/1.1, 1 KiB answers.
    H1,
    /// TLS and HTTP/2, 1 KiB answers.
    H2,
    /// TLS and HTTP/1.1, 64 KiB answers.
    BodyH1,
    /// TLS and HTTP/2, 64 KiB answers.
    BodyH2,
    /// A TCP connection and a full TLS 1.3 handshake per request.
    Handshake,
    /// The same with TLS 1.2.
    #[value(name = "handshake-tls12")]
    #[serde(rename = "handshake-tls12")]
    HandshakeTls12,
    /// A QUIC connection with a full handshake per request.
    HandshakeQuic,
    /// TLS passed through by SNI, 64 KiB responses.
    Passthrough,
    /// The 99th percentile of latency at a fixed rate.
    Latency,
    /// The same at a high rate, with mutual TLS to the backend.
    BusyLatency,
    /// The time to load a page of many images over a slow line.
    Page,
    /// The time of a download from a backend 30 ms away.
    Distant,
    /// Peak memory under load.
    Memory,
    /// Memory of TLS connections that rest after one request.
    Idle,
    /// Peak memory with 10,000 connections that send requests in turn.
    Active,
    /// Latency and errors of one tenant while another hangs, floods or downloads slowly.
    NoisyNeighbour,
}

/// In what a row counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// Nanoseconds of CPU per request, shown in microseconds.
    CpuPerRequest,
    /// Bytes per connection, shown in KiB.
    BytesPerConnection,
    /// Nanoseconds of latency, shown in microseconds.
    Latency,
    /// Nanoseconds of a whole load, shown in milliseconds.
    Elapsed,
    /// Bytes, shown in MiB.
    Bytes,
}

impl Row {
    /// Every row, in the order of the report.
    pub(crate) const ALL: [Row; 25] = [
        Row::MtlsH1,
        Row::MtlsH2,
        Row::MtlsBodyH1,
        Row::MtlsBodyH2,
        Row::MtlsH3,
        Row::MtlsBodyH3,
        Row::Tenants,
        Row::MtlsMemory,
        Row::Redirect,
        Row::H1,
        Row::H2,
        Row::BodyH1,
        Row::BodyH2,
        Row::Handshake,
        Row::HandshakeTls12,
        Row::HandshakeQuic,
        Row::Passthrough,
        Row::Latency,
        Row::BusyLatency,
        Row::Page,
        Row::Distant,
        Row::Memory,
        Row::Idle,
        Row::Active,
        Row::NoisyNeighbour,
    ];

    /// The name on the command line and in raw results.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Row::MtlsH1 => "mtls-h1",
            Row::MtlsH2 => "mtls-h2",
            Row::MtlsBodyH1 => "mtls-body-h1",
            Row::MtlsBodyH2 => "mtls-body-h2",
            Row::MtlsH3 => "mtls-h3",
            Row::MtlsBodyH3 => "mtls-body-h3",
            Row::HandshakeQuic => "handshake-quic",
            Row::BusyLatency => "busy-latency",
            Row::Active => "active",
            Row::Tenants => "tenants",
            Row::MtlsMemory => "mtls-memory",
            Row::Redirect => "redirect",
            Row::H1 => "h1",
            Row::H2 => "h2",
            Row::BodyH1 => "body-h1",
            Row::BodyH2 => "body-h2",
            Row::Handshake => "handshake",
            Row::HandshakeTls12 => "handshake-tls12",
            Row::Passthrough => "passthrough",
            Row::Latency => "latency",
            Row::Page => "page",
            Row::Distant => "distant",
            Row::Memory => "memory",
            Row::Idle => "idle",
            Row::NoisyNeighbour => "noisy-neighbour",
        }
    }

    /// What the row measures, in a few words.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Row::MtlsH1 => "CPU per request, TLS on both sides, HTTP/1.1, 1 KiB",
            Row::MtlsH2 => "CPU per request, TLS on both sides, HTTP/2, 1 KiB",
            Row::MtlsBodyH1 => "CPU per request, TLS on both sides, HTTP/1.1, 64 KiB",
            Row::MtlsBodyH2 => "CPU per request, TLS on both sides, HTTP/2, 64 KiB",
            Row::MtlsH3 => "CPU per request, TLS on both sides, HTTP/3, 1 KiB",
            Row::MtlsBodyH3 => "CPU per request, TLS on both sides, HTTP/3, 64 KiB",
            Row::HandshakeQuic => "CPU per new connection, QUIC",
            Row::BusyLatency => "Typical p99 latency at a high rate, TLS on both sides",
            Row::Active => "Peak memory with 10,000 active connections, TLS on both sides",
            Row::Tenants => "CPU per request, TLS on both sides, 1,000 tenants, access log",
            Row::MtlsMemory => "Peak memory under load, TLS on both sides",
            Row::Redirect => "CPU per redirect to HTTPS",
            Row::H1 => "CPU per request, HTTP/1.1, 1 KiB",
            Row::H2 => "CPU per request, HTTP/2, 1 KiB",
            Row::BodyH1 => "CPU per request, HTTP/1.1, 64 KiB",
            Row::BodyH2 => "CPU per request, HTTP/2, 64 KiB",
            Row::Handshake => "CPU per new connection, TLS 1.3",
            Row::HandshakeTls12 => "CPU per new connection, TLS 1.2",
            Row::Passthrough => "CPU per request, TLS passthrough, 64 KiB",
            Row::Latency => "Typical p99 latency at a fixed rate",
            Row::Page => "Page load time on a slow line",
            Row::Distant => "Download time from an endpoint 30 ms away",
            Row::Memory => "Peak memory under load",
            Row::Idle => "Memory per idle TLS connection",
            Row::NoisyNeighbour => "Tenant B at a fixed rate beside tenant A",
        }
    }

    /// How contenders are configured. `noisy-neighbour` adds its second tenant to this.
    pub(crate) fn setup(self) -> Setup {
        match self {
            Row::MtlsH1
            | Row::MtlsH2
            | Row::MtlsBodyH1
            | Row::MtlsBodyH2
            | Row::MtlsMemory
            | Row::BusyLatency => Setup::MutualTls,
            Row::MtlsH3 | Row::MtlsBodyH3 | Row::HandshakeQuic => Setup::Http3,
            Row::Active => Setup::ManyClients,
            Row::Tenants => Setup::ManyTenants,
            Row::Passthrough => Setup::Passthrough,
            _ => Setup::Proxy,
        }
    }

    pub(crate) fn unit(self) -> Unit {
        match self {
            Row::Idle => Unit::BytesPerConnection,
            Row::Latency | Row::BusyLatency | Row::NoisyNeighbour => Unit::Latency,
            Row::Page | Row::Distant => Unit::Elapsed,
            Row::Memory | Row::MtlsMemory | Row::Active => Unit::Bytes,
            _ => Unit::CpuPerRequest,
        }
    }

    /// Requests of a window of `seconds`: a fixed number, the same for every contender.
    pub(crate) fn requests(self, seconds: f64) -> u32 {
        let per_second = match self {
            Row::Redirect => 40_000.0,
            Row::H1 | Row::H2 => 16_000.0,
            Row::BodyH1 | Row::BodyH2 | Row::Passthrough => 6_000.0,
            Row::MtlsH1 | Row::MtlsH2 | Row::MtlsH3 | Row::Tenants => 12_000.0,
            Row::MtlsBodyH1 | Row::MtlsBodyH2 | Row::MtlsBodyH3 => 3_000.0,
            Row::Memory | Row::MtlsMemory => 2_000.0,
            Row::Latency => f64::from(crate::window::LATENCY_RATE),
            Row::Handshake | Row::HandshakeTls12 | Row::HandshakeQuic => 1_500.0,
            Row::BusyLatency => f64::from(crate::window::BUSY_RATE),
            Row::NoisyNeighbour => f64::from(crate::neighbour::steady::RATE),
            Row::Idle | Row::Active | Row::Page | Row::Distant => return 0,
        };
        // The command line bounds seconds, so the product fits.
        (per_second * seconds) as u32
    }
}

impl Unit {
    /// The name in a table's head.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Unit::CpuPerRequest => "µs",
            Unit::BytesPerConnection => "KiB",
            Unit::Latency => "µs",
            Unit::Elapsed => "ms",
            Unit::Bytes => "MiB",
        }
    }

    /// From what the kernel counts (nanoseconds, bytes) to what the table shows.
    pub(crate) fn scale(self) -> f64 {
        match self {
            Unit::CpuPerRequest | Unit::Latency => 1_000.0,
            Unit::Elapsed => 1_000_000.0,
            Unit::Bytes => 1_048_576.0,
            Unit::BytesPerConnection => 1_024.0,
        }
    }
}
