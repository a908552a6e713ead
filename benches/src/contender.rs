//! Who takes part.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use clap::ValueEnum;
use harness::bench::peers::Peers;
use serde::{Deserialize, Serialize};

use crate::built::Built;
use crate::contenders::{caddy, haproxy, nginx, pingora, router};
use crate::load::Target;
use crate::process::Process;
use crate::row::Row;
use crate::tenants::{Credentials, TENANTS};

/// A proxy that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Contender {
    /// Gatehouse's router.
    Router,
    /// The router binary of `--baseline`.
    #[value(skip)]
    Baseline,
    /// Debian's NGINX.
    Nginx,
    /// Debian's HAProxy.
    Haproxy,
    /// `benches/rival`, on pingora-proxy.
    Pingora,
    /// conda-forge's Caddy.
    Caddy,
}

/// What a contender does with its TLS listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Setup {
    /// Terminates TLS for one tenant.
    Proxy,
    /// The same for a second tenant too, which has limits and this backend.
    TwoTenants(SocketAddr),
    /// Terminates TLS for one tenant, and uses mutual TLS to the backend.
    MutualTls,
    /// The same, and serves HTTP/3.
    Http3,
    /// The same without HTTP/3, with room for more connections.
    ManyClients,
    /// The same for [`TENANTS`] tenants, with an access log.
    ManyTenants,
    /// Passes TLS through to the backend, chosen by SNI.
    Passthrough,
}

impl Setup {
    /// The second tenant's backend.
    pub(crate) fn neighbour(self) -> Option<SocketAddr> {
        match self {
            Self::TwoTenants(backend) => Some(backend),
            _ => None,
        }
    }

    pub(crate) fn is_mutual_tls(self) -> bool {
        matches!(
            self,
            Self::MutualTls | Self::Http3 | Self::ManyClients | Self::ManyTenants
        )
    }

    /// For the peers, which allocate some memory for each in advance.
    pub(crate) fn connections(self) -> u32 {
        match self {
            Self::ManyClients => 11_000,
            _ => 9_500,
        }
    }

    /// The tenants whose requests go to [`Place::backend`].
    pub(crate) fn tenants(self) -> Range<u32> {
        match self {
            Self::ManyTenants => 0..TENANTS,
            _ => 0..1,
        }
    }
}

/// Where a contender lives and what it is to serve; the same for all of them.
pub(crate) struct Place {
    /// A folder of its own for configuration and logs.
    pub(crate) home: PathBuf,
    /// Plain listener: redirects.
    pub(crate) http: SocketAddr,
    /// TLS listener: forwards to the backend.
    pub(crate) https: SocketAddr,
    /// The backend.
    pub(crate) backend: SocketAddr,
    pub(crate) setup: Setup,
    /// PEM certificate.
    pub(crate) certificate: PathBuf,
    /// PEM private key.
    pub(crate) key: PathBuf,
    /// Set if the backend requires mutual TLS.
    pub(crate) credentials: Option<Credentials>,
    /// Set if requests are to be logged.
    pub(crate) access_log: Option<PathBuf>,
}

impl Contender {
    /// Everybody.
    pub(crate) const ALL: [Contender; 6] = [
        Contender::Router,
        Contender::Baseline,
        Contender::Nginx,
        Contender::Haproxy,
        Contender::Pingora,
        Contender::Caddy,
    ];

    /// The name in tables and raw results.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Contender::Router => "router",
            Contender::Baseline => "baseline",
            Contender::Nginx => "nginx",
            Contender::Haproxy => "haproxy",
            Contender::Pingora => "pingora",
            Contender::Caddy => "caddy",
        }
    }

    /// Whether the router's targets are relative to it.
    pub(crate) fn is_peer(self) -> bool {
        !matches!(self, Contender::Router | Contender::Baseline)
    }

    /// The pingora proxy has no access log, passthrough, limits or HTTP/3. Caddy is there for HTTP/3.
    pub(crate) fn takes_part_in(self, row: Row) -> bool {
        let is_http3 = row.setup() == Setup::Http3;
        match self {
            Contender::Pingora => {
                !is_http3 && !matches!(row, Row::Tenants | Row::Passthrough | Row::NoisyNeighbour)
            }
            Contender::Caddy => is_http3,
            _ => true,
        }
    }

    /// Writes the configuration and gives the command that runs it in the foreground.
    pub(crate) fn command(self, place: &Place, built: &Built) -> Result<Launch> {
        match self {
            Contender::Router => router::launch(place, &built.router),
            Contender::Baseline => router::launch(place, &built.baseline),
            Contender::Nginx => nginx::launch(place, &Peers::find()?),
            Contender::Haproxy => haproxy::launch(place, &Peers::find()?),
            Contender::Pingora => Ok(pingora::launch(place, &built.rival)),
            Contender::Caddy => caddy::launch(place, &Peers::find()?),
        }
    }

    /// What the binary says about itself.
    pub(crate) fn version(self, built: &Built) -> Result<String> {
        match self {
            Contender::Router => Ok(router::version(&built.router)),
            Contender::Baseline => Ok(router::version(&built.baseline)),
            Contender::Nginx => Peers::find()?.version("nginx", "-V"),
            Contender::Haproxy => Peers::find()?.version("haproxy", "-vv"),
            Contender::Pingora => Ok(pingora::version()),
            Contender::Caddy => Peers::find()?.caddy_version(),
        }
    }
}

/// A contender that is up.
pub(crate) struct Standing {
    pub(crate) contender: Contender,
    pub(crate) process: Process,
    pub(crate) target: Target,
    pub(crate) access_log: Option<PathBuf>,
}

/// A contender ready to start.
pub(crate) struct Launch {
    pub(crate) command: Command,
    /// The configuration as written, for the report.
    pub(crate) configuration: String,
}

/// First line that a command prints on either stream, or why there is none.
pub(crate) fn first_line(program: impl AsRef<Path>, arguments: &[&str]) -> String {
    let output = crate::process::command(program.as_ref())
        .args(arguments)
        .output();
    match output {
        Ok(output) => {
            let text = [output.stdout, output.stderr].concat();
            String::from_utf8_lossy(&text)
                .lines()
                .next()
                .unwrap_or("prints nothing")
                .to_owned()
        }
        Err(error) => format!("unknown ({error})"),
    }
}
