//! The record of a run, and its page.

use std::fmt::{self, Write as _};

use harness::bench::machine::Machine;
use harness::bench::results;
use harness::bench::statistics::{cell, paired_ratios};
use serde::Serialize;

use crate::load::{CONNECTIONS, Load};
use crate::platform::Cost;

/// All figures of a run, and the versions that were measured.
#[derive(Serialize)]
pub(crate) struct Record {
    pub(crate) machine: Machine,
    pub(crate) rounds: u32,
    pub(crate) router: String,
    pub(crate) nginx: String,
    pub(crate) rows: Vec<Row>,
}

/// The costs of one kind of request, by round.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) load: Load,
    pub(crate) gatehouse: Vec<(u32, Cost)>,
    pub(crate) plain_firewall: Vec<(u32, Cost)>,
    pub(crate) peer: Vec<(u32, Cost)>,
}

pub(crate) fn page(record: &Record) -> String {
    let title = "CPU time from visitor to pod";
    let heading = results::heading(title, record.rounds, &record.machine);
    results::render(heading, record, &[totals, parts, method])
}

fn totals(page: &mut String, record: &Record) -> fmt::Result {
    writeln!(
        page,
        "Each figure is the CPU time per request with {CONNECTIONS} requests in flight: the median of {} rounds, with the range in parentheses. Every round
measures all set-ups, in alternating order, and ratios are computed within a round. The peer set-up is built from NGINX and nftables.

The cluster has three workers, and the application has one replica. In the first two rows, the edge proxy may use any worker, as in a real cluster: the router
[learns which one has the pod](../design/load-balancing.md#pod-placement), and NGINX takes turns. The other rows pin both to one worker. **A peer that is given the same placement
gains the same**, as the rows for the pod's worker show. The last column compares Gatehouse with itself behind plain nftables, so it is the node guard's cost.

| Request to | Gatehouse, µs | Peer set-up, µs | Ratio to the peer | Ratio to plain nftables |
|---|---|---|---|---|",
        record.rounds
    )?;
    let by_round =
        |costs: &[(u32, Cost)]| Vec::from_iter(costs.iter().map(|it| (it.0, it.1.total())));
    for row in &record.rows {
        let ratio_to = |other| {
            cell(
                paired_ratios(&by_round(&row.gatehouse), &by_round(other)),
                2,
            )
        };
        writeln!(
            page,
            "| {} | {} | {} | {} | {} |",
            row.load,
            microseconds(&row.gatehouse, Cost::total),
            microseconds(&row.peer, Cost::total),
            ratio_to(&row.peer),
            ratio_to(&row.plain_firewall)
        )?;
    }
    Ok(())
}

fn parts(page: &mut String, record: &Record) -> fmt::Result {
    writeln!(
        page,
        "
## By process

A process also pays for its packets' way through the firewalls and tunnels, up to the receiver's socket. \"Other\" is the node guards' daemons, the
readers of the ingresses' logs, and ksoftirqd.

| Request to | Set-up | Edge proxy, µs | Ingress, µs | Pod, µs | Other, µs |
|---|---|---|---|---|---|"
    )?;
    for row in &record.rows {
        for (name, costs) in [("Gatehouse", &row.gatehouse), ("Peer", &row.peer)] {
            writeln!(
                page,
                "| {} | {name} | {} | {} | {} | {} |",
                row.load,
                microseconds(costs, |it| it.edge),
                microseconds(costs, |it| it.ingress),
                microseconds(costs, |it| it.pod),
                microseconds(costs, |it| it.other)
            )?;
        }
    }
    Ok(())
}

fn method(page: &mut String, record: &Record) -> fmt::Result {
    let versions = [("Router", record.router.trim()), ("NGINX", &record.nginx)];
    write!(
        page,
        "
## Method

| | Gatehouse | Peer set-up |
|---|---|---|
| Edge proxy | The router | NGINX |
| Firewalls | The node guard. Workers have the provisioner's files | Stateful nftables rules; the edge host does not track its proxy's connections |
| Mutual TLS | The provisioner's listener for routers | `ssl_verify_client` in each of the ingress's HTTP servers |
| Between workers | flannel's VXLAN inside the tunnel | The tunnel alone |
| Congestion control | BBR to the visitor, otherwise CUBIC | CUBIC |

- Hosts and pods are network namespaces, and all processes share one core. The pod is an NGINX that serves a file.
- h2load sends HTTP/1.1 over {CONNECTIONS} TLS connections, which it opens in each round. Its own process is not counted, and neither is the edge host's
  receiving of its packets. The run fails unless every response is complete, every host drops a connection to an unlisted port,
  and the ingress refuses a client without a certificate.
- In all set-ups, the ingress is NGINX with the provisioner's settings for F5's controller, as that controller's test double applies them.
  `cat` reads its access log in place of containerd. The edge proxies write theirs to `/dev/null`.
- **A VXLAN device replaces WireGuard.** It segments every packet as WireGuard does, but has no cipher, so a real pod on another worker costs more in all set-ups.
- The devices of flannel and the rules of kube-proxy are written by hand. There are no NetworkPolicies, and there is no Linkerd.

Generated by `./x bench path --rounds {}`, which leaves the raw data in `target/results`.

{}",
        record.rounds,
        record.machine.table(&versions)
    )
}

fn microseconds(costs: &[(u32, Cost)], part: fn(Cost) -> f64) -> String {
    cell(costs.iter().map(|it| part(it.1)), 1)
}
