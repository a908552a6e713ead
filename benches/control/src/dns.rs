//! The CPU time of a query for an application's address, at the router's name server and at Knot.

use std::path::Path;

use anyhow::{Context, Result};
use harness::bench::measure::cpu;
use harness::bench::peers::Peers;
use harness::bench::rounds;
use harness::edge::Edge;
use harness::folder;
use harness::hosts::namespace::{Host, Network};
use harness::process::Process;
use harness::tool::Tool;
use harness::wait;

use crate::report::Row;

const ZONE: &str = "k8s.example.org";
const NAMES: usize = 10_000;
/// The titles of the rows, with dnsperf's options.
const RATES: [(&str, &[&str]); 2] = [
    ("5,000 per second", &["-Q", "5000"]),
    ("As fast as they are answered", &[]),
];

/// A name server on a host of its own.
struct Server<'a> {
    host: &'a Host,
    pid: u32,
}

pub(crate) fn measure(peers: &Peers, rounds: u32) -> Result<Vec<Row>> {
    let mut network = Network::new()?;
    let (router_host, knot_host) = (network.host("router")?, network.host("knot")?);
    let mut edge = Edge::new("dns")?;
    edge.move_to(&router_host);
    // A router's own address is exempt from the rate limit, so every query gets a full response.
    edge.more = format!(
        "dns:
  zone: {ZONE}
  addresses: ['{0}:53']
  routers: [{{name_server: a.ns.{ZONE}, addresses: [192.0.2.1], check: '{0}:53'}}]\n",
        router_host.v4
    );
    let (router, home) = (edge.start()?, edge.folder());
    let knot = start_knot(peers, &knot_host, home)?;
    let query = |number: usize| {
        format!(
            "app{number}-apps-{}.{ZONE} {}\n",
            number % 97,
            ["A", "AAAA"][number % 2]
        )
    };
    folder::write(
        &home.join("queries"),
        String::from_iter((0..NAMES).map(query)),
    )?;
    let servers = [
        (&router_host, router.process.pid()),
        (&knot_host, knot.pid()),
    ];
    let servers = servers.map(|(host, pid)| Server { host, pid });
    for server in &servers {
        server.pin()?;
        wait::until_true("the name server", || {
            server.query(peers, home, RATES[0].1).is_ok()
        })?;
    }
    let row = |(title, options): (&'static str, &[&str])| {
        let results = rounds::interleave(rounds, &servers, |server, _| {
            server.query(peers, home, options)
        })?;
        Ok(Row::new(title, results))
    };
    RATES.into_iter().map(row).collect()
}

impl Server<'_> {
    /// The client gets the first core, and the servers the last.
    fn pin(&self) -> Result<()> {
        let core = std::thread::available_parallelism()?.get() - 1;
        let taskset = Tool::new("taskset").args(["--all-tasks", "--cpu-list", "--pid"]);
        taskset
            .args([core.to_string(), self.pid.to_string()])
            .succeed()
            .map(drop)
    }

    /// Microseconds of CPU time for each query. Fails unless all responses are without an error.
    fn query(&self, peers: &Peers, home: &Path, options: &[&str]) -> Result<f64> {
        let dnsperf = peers.command_of("usr/bin/dnsperf");
        let client = Tool::new("taskset").args(["--cpu-list", "0"]);
        let client = client
            .args([dnsperf.get_program()])
            .args(dnsperf.get_args());
        let client = client.args([
            "-e", "-d", "queries", "-l", "0.4", "-q", "64", "-t", "1", "-s",
        ]);
        let client = client
            .args([self.host.v4.to_string()])
            .args(options)
            .folder(home);
        let before = cpu(&[self.pid])?;
        let output = client.namespace(Some(&self.host.namespace)).succeed()?;
        let spent = cpu(&[self.pid])? - before;
        let answered = output
            .split_once("NOERROR ")
            .and_then(|it| it.1.split_once(" (100"));
        let answered: f64 = answered
            .with_context(|| format!("queries failed:\n{output}"))?
            .0
            .parse()?;
        Ok(spent.as_secs_f64() * 1e6 / answered)
    }
}

/// With one thread for UDP, as the router has.
fn start_knot(peers: &Peers, host: &Host, home: &Path) -> Result<Process> {
    let records = "$TTL 30\n@ SOA a.ns hostmaster 1 14400 3600 1209600 300\n@ NS a.ns\na.ns A 192.0.2.1\n* A 192.0.2.1\n";
    folder::write(&home.join("zone"), records)?;
    let configuration = format!(
        "server:\n  listen: {}@53\n  rundir: {home}\n  udp-workers: 1
database:\n  storage: {home}
zone:\n  - domain: {ZONE}\n    file: {home}/zone\n",
        host.v4,
        home = home.display()
    );
    folder::write(&home.join("knot.conf"), configuration)?;
    let mut command = peers.command("knotd");
    command.args(["--config", "knot.conf"]).current_dir(home);
    Process::start("knot", command, Some(&host.namespace), home)
}
