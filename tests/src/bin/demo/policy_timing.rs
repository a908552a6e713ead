//! `./x bench policies`: how the cost of a packet, and the delay of a change, grow with the number of NetworkPolicies.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::{ClusterPlan, Site};
use harness::guard::pod_network::{PodNetwork, snapshot};
use harness::interrupt;
use nodeguard::network_policy::{Connection, compile};
use nodeguard::nft::Ownership;
use nodeguard::nft::pod_table::PodTable;
use serde_json::{Value, json};

use crate::broker::timing::spread;
use crate::report::Report;

const COUNTS: [u16; 3] = [10, 1000, 10_000];
const ROUNDS: usize = 21;
/// Five full workers. Each application has a pod on every worker.
const WORKERS: u16 = 5;
const APPS: u16 = 110;
const FLOWS: u16 = 1000;
const PROBE: Duration = Duration::from_millis(10);

pub(crate) fn measure(report: &Report) -> Result<()> {
    packets(report)?;
    changes(report)
}

/// The nth policy opens a port of one of ten tiers to an application or, every fourth, to an address block. Also returns a connection that it allows.
fn policy(index: u16) -> (Value, Connection) {
    let (app, port, [high, low]) = (index / 10 % APPS, 1000 + 2 * index, index.to_be_bytes());
    let (peer, source) = match index % 4 {
        0 => (
            json!({"ipBlock": {"cidr": format!("10.{high}.{low}.0/24")}}),
            Ipv4Addr::new(10, high, low, 1),
        ),
        worker => (
            json!({"podSelector": {"matchLabels": {"app": app.to_string()}}}),
            address(worker, app),
        ),
    };
    let rule = json!({"from": [peer], "ports": [{"protocol": "UDP", "port": port}]});
    let object = json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"namespace": "default", "name": format!("p{index}")},
        "spec": {"podSelector": {"matchLabels": {"tier": (index % 10).to_string()}}, "policyTypes": ["Ingress"], "ingress": [rule]},
    });
    (
        object,
        Connection {
            source,
            destination: address(0, index % APPS),
            protocol: 17,
            port,
        },
    )
}

fn address(worker: u16, app: u16) -> Ipv4Addr {
    Ipv4Addr::new(10, 244, worker as u8, app as u8 + 2)
}

fn packets(report: &Report) -> Result<()> {
    let pods = Vec::from_iter((0..WORKERS * APPS).map(|index| {
        let (worker, app) = (index / APPS, index % APPS);
        json!({
            "metadata": {"namespace": "default", "name": index.to_string(), "labels": {"app": app.to_string(), "tier": (app % 10).to_string()}},
            "spec": {"nodeName": format!("w{worker}")},
            "status": {"podIP": address(worker, app)},
        })
    }));
    let mut workers = Vec::new();
    for count in COUNTS {
        let (network, policies) = (
            PodNetwork::new()?,
            Vec::from_iter((0..count).map(|it| policy(it).0)),
        );
        network
            .node
            .run(|| PodTable::open(Ownership::Never))?
            .apply(&compile(&snapshot(&[], &pods, &policies)?)?)?;
        // The same pods receive them, whatever the number of policies.
        let flows = Vec::from_iter((0..FLOWS).map(|it| Connection {
            destination: address(0, it * 13 % APPS),
            ..policy(it * 13 % count).1
        }));
        ensure!(
            network.verdicts(&flows)?.iter().all(|it| *it),
            "a packet is dropped"
        );
        workers.push((network, flows));
    }
    // Until a UDP flow has a reply, each of its packets is checked like a first one.
    for kind in ["first packet", "later packet"] {
        let rounds = (0..ROUNDS)
            .map(|_| {
                workers
                    .iter()
                    .map(|(network, flows)| nanoseconds(network, flows))
                    .collect()
            })
            .collect::<Result<Vec<Vec<_>>>>()?;
        for (index, count) in COUNTS.iter().enumerate() {
            let (time, ratio) = rounds
                .iter()
                .map(|it| (it[index], it[index] / it[0]))
                .unzip();
            report.line(&format!(
                "{kind}, {count} policies: {} ns, ratio {}",
                spread(time),
                spread(ratio)
            ));
        }
        for (network, flows) in &workers {
            for (port, it) in (1..).zip(flows) {
                network.send(
                    Connection {
                        source: it.destination,
                        destination: it.source,
                        port,
                        ..*it
                    },
                    it.port,
                )?;
            }
        }
    }
    Ok(())
}

/// The time per packet in the median of 21 bursts. The kernel forwards a packet within the sender's system call.
fn nanoseconds(network: &PodNetwork, flows: &[Connection]) -> Result<f64> {
    let mut bursts = [Duration::ZERO; 21];
    for burst in &mut bursts {
        let start = Instant::now();
        (1..)
            .zip(flows)
            .try_for_each(|(port, it)| network.send(*it, port))?;
        *burst = start.elapsed();
    }
    bursts.sort();
    Ok(bursts[10].as_secs_f64() * 1e9 / f64::from(FLOWS))
}

/// From the start of kubectl until another worker can, or can no longer, connect to a pod.
fn changes(report: &Report) -> Result<()> {
    let bundle = Bundle::current()?;
    let site = Site::start("policies", &["m1", "w1", "w2"], bundle.folder())?;
    site.write_cluster(&ClusterPlan::new(1, 2))?;
    site.apply()?;
    let person = site.open_shop("acme-7", &["w1", "w2"])?;
    let kubectl = |line: &str| person.kubectl(&Vec::from_iter(line.split(' ')));
    for tier in 0..10 {
        kubectl(&format!(
            r#"run t{tier} --image=gatehouse.test/web:1 --labels=app={tier},tier={tier} --overrides={{"spec":{{"nodeName":"w1"}}}}"#
        ))?;
    }
    kubectl("wait --for=condition=Ready pods --all --timeout=60s")?;
    let target = SocketAddr::new(
        kubectl("get pod t0 --output=jsonpath={.status.podIP}")?.parse()?,
        80,
    );
    let (client, mut created) = (&site.host("w2").host().namespace, 0);
    for count in COUNTS {
        for items in Vec::from_iter((created..count).map(|it| policy(it).0)).chunks(250) {
            person.kubectl_with(
                &["create", "--validate=false", "-f", "-"],
                &json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string(),
            )?;
        }
        created = count;
        let mut seconds = Vec::new();
        for (rules, is_open) in [("[{}]", true), ("[]", false)].repeat(ROUNDS / 2) {
            interrupt::check()?;
            let start = Instant::now();
            let has_changed =
                || (0..3).any(|_| TcpStream::connect_timeout(&target, PROBE).is_ok()) == is_open;
            thread::scope(|scope| {
                let patch = scope.spawn(|| {
                    kubectl(&format!(
                        r#"patch networkpolicy p0 --patch={{"spec":{{"ingress":{rules}}}}}"#
                    ))
                });
                while !client.run(has_changed) {
                    ensure!(start.elapsed().as_secs() < 30, "a change has no effect");
                    thread::sleep(PROBE);
                }
                seconds.push(start.elapsed().as_secs_f64());
                patch
                    .join()
                    .map_err(|_| anyhow!("kubectl's thread panicked"))?
            })?;
        }
        let memory = site.host("w1").succeed(&[
            "sh",
            "-c",
            "grep VmHWM /proc/$(systemctl show --value -p MainPID nodeguard-pods)/status",
        ])?;
        report.line(&format!(
            "a change, {count} policies: {} s; {}",
            spread(seconds),
            memory.trim()
        ));
    }
    Ok(())
}
