//! The visitor's requests.

use std::fmt;
use std::ops::Range;

use anyhow::{Result, ensure};
use harness::tool::Tool;
use serde::Serialize;

use crate::hosts::{Hosts, WORKERS};

/// The requests in flight, each on a connection of its own.
pub(crate) const CONNECTIONS: u32 = 16;

const BROWSER_HEADERS: [&str; 4] = [
    "user-agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
    "accept: */*",
    "accept-language: en-US,en;q=0.5",
    "accept-encoding: gzip, deflate, br, zstd",
];

/// One kind of request.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Load {
    pub(crate) placement: Placement,
    pub(crate) response_kib: u32,
    /// The number of requests in a round.
    pub(crate) requests: u32,
}

/// The workers to which the edge proxy may send a request. The pod runs on the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Placement {
    /// All, as in a cluster.
    Any,
    /// Only the pod's.
    Local,
    /// Only another one.
    Remote,
}

impl Load {
    pub(crate) const ALL: [Self; 6] = [
        Self::new(Placement::Any, 1, 4_000),
        Self::new(Placement::Any, 64, 1_200),
        Self::new(Placement::Local, 1, 4_000),
        Self::new(Placement::Local, 64, 1_200),
        Self::new(Placement::Remote, 1, 4_000),
        Self::new(Placement::Remote, 64, 1_200),
    ];

    const fn new(placement: Placement, response_kib: u32, requests: u32) -> Self {
        Self {
            placement,
            response_kib,
            requests,
        }
    }

    /// The name of the pod's file.
    pub(crate) fn file_name(self) -> String {
        format!("{}k", self.response_kib)
    }

    /// Sends this many requests, and fails unless each gets the whole file.
    pub(crate) fn send(self, hosts: &Hosts, requests: u32) -> Result<()> {
        let arguments = [
            "--h1".to_owned(),
            format!("--clients={CONNECTIONS}"),
            format!("--requests={requests}"),
            format!("--connect-to={}:443", hosts.edge.v4),
            format!("https://{}/{}", self.placement.host(), self.file_name()),
        ];
        let headers = BROWSER_HEADERS.map(|it| format!("--header={it}"));
        let h2load = Tool::new("h2load").args(headers).args(arguments);
        let output = h2load.namespace(Some(&hosts.visitor.namespace)).succeed()?;
        let body_bytes = u64::from(requests) * u64::from(self.response_kib) * 1024;
        let expected = [format!(" {requests} 2xx"), format!("({body_bytes}) data")];
        ensure!(
            expected.iter().all(|it| output.contains(it)),
            "requests failed:\n{output}"
        );
        Ok(())
    }
}

impl Placement {
    pub(crate) const ALL: [Self; 3] = [Self::Any, Self::Local, Self::Remote];
    /// The pattern of the applications' host names.
    pub(crate) const HOSTS: &str = "*.example.org";

    /// The name of the pod's Service and Ingress.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Any => "any",
            Self::Local => "local",
            Self::Remote => "remote",
        }
    }

    /// The indices of its workers.
    pub(crate) fn workers(self) -> Range<usize> {
        match self {
            Self::Any => 0..WORKERS,
            Self::Local => 0..1,
            Self::Remote => 1..2,
        }
    }

    pub(crate) fn host(self) -> String {
        Self::HOSTS.replace('*', self.name())
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pod = match self.placement {
            Placement::Any => "Any worker",
            Placement::Local => "The pod's worker",
            Placement::Remote => "Another worker",
        };
        write!(f, "{pod}, {} KiB", self.response_kib)
    }
}
