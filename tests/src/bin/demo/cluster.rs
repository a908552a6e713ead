//! `demo cluster`: bare hosts become a cluster, people use it through the router, a stranger reaches nothing of it, and the
//! hosts become what they were.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use config::ports::{API_SERVER, INGRESS_HTTPS};
use harness::cluster::bundle::Bundle;
use harness::cluster::images::Image;
use harness::cluster::parts::{Parts, Release};
use harness::cluster::provisioned::{ClusterPlan, Person, Site, ZONE};
use harness::guard::knock::scan;
use harness::tool::Tool;
use harness::wait;

use crate::report::Report;

const NAME: &str = "acme";
const RUNTIME: &str = "containerd";
const SSH: u16 = 22;
const MASTER: &str = "m1";
const WORKERS: [&str; 2] = ["w1", "w2"];

/// How long pods, or a route to them, may take to be there.
const PATIENCE: Duration = Duration::from_secs(120);

/// Everything.
pub(crate) fn play(inodes: &mut Vec<u64>, report: &mut Report) -> Result<()> {
    report.heading("Three bare hosts, a router and an operator");
    report.line("building the bundle if it is out of date (about 30 s)");
    let bundle = Bundle::current()?;
    let began = Instant::now();
    let names = [&[MASTER], &WORKERS[..]].concat();
    let site = Site::start("demo", &names, bundle.folder())?;
    for host in site.hosts.iter().map(|it| it.host()) {
        inodes.push(host.namespace.inode()?);
        let (name, address) = (&host.name, host.v4);
        report.line(&format!(
            "{name} {address}: minimal Debian 12 with systemd and sshd"
        ));
    }
    let router = &site.fleet.routers[0].host;
    for host in [router, &site.fleet.client, &site.stranger] {
        inodes.push(host.namespace.inode()?);
    }
    report.line(&format!(
        "{} {}: router and route registry",
        router.name, router.v4
    ));
    report.moment(
        "boot the hosts and the router",
        began,
        "3 hosts with systemd and sshd",
    );
    let shown = acts(&site, report);
    if shown.is_err() {
        // The provisioner was killed if it was at work; the ssh processes that it used would outlive the hosts for a while.
        site.fleet.client.namespace.kill_processes();
    }
    shown
}

fn acts(site: &Site, report: &mut Report) -> Result<()> {
    let before = traces(site)?;
    apply(site, report)?;
    let person = site.person(NAME, Release::Newer)?;
    nodes(&person, report)?;
    shop(site, &person, report)?;
    verify(site, report)?;
    neighbour(site, report)?;
    destroy(site, &before, report)?;
    report.moments();
    Ok(())
}

fn apply(site: &Site, report: &mut Report) -> Result<()> {
    report.heading("Provision the cluster");
    let file = site.write_cluster(&ClusterPlan {
        name: NAME,
        masters: 1,
        workers: WORKERS.len(),
        runtime: RUNTIME,
        more: String::new(),
    })?;
    report.command("cat cluster.yaml");
    report.result(&std::fs::read_to_string(file)?);
    let began = Instant::now();
    let output = provision(site, report, &["apply", "--yes"])?;
    let count = |line: &str| line.strip_suffix(" steps")?.parse::<usize>().ok();
    let steps: usize = output.lines().filter_map(count).sum();
    ensure!(steps > 0, "the provisioner planned nothing:\n{output}");
    let seen = format!("{steps} steps, 1 master and {} workers", WORKERS.len());
    report.moment("provisioner apply", began, &seen);
    Ok(())
}

/// The provisioner, whose display is seen as its user sees it; gives its standard output.
fn provision(site: &Site, report: &Report, arguments: &[&str]) -> Result<String> {
    report.command(&format!("provisioner {} >plan.txt", arguments.join(" ")));
    let output = site.provisioner(arguments)?.shows_errors().run()?;
    ensure!(
        output.status.success(),
        "provisioner {} failed: {}",
        arguments.join(" "),
        output.status
    );
    Ok(output.stdout)
}

fn nodes(person: &Person, report: &mut Report) -> Result<()> {
    report.heading(&format!("kubectl through the router: api-{NAME}.{ZONE}"));
    let began = Instant::now();
    let shown = kubectl(person, report, &["get", "nodes"])?;
    let ready = shown.matches(" Ready ").count();
    ensure!(ready == WORKERS.len(), "only {ready} nodes are Ready");
    report.moment(
        "kubectl get nodes",
        began,
        &format!("{ready} nodes are Ready"),
    );
    Ok(())
}

fn shop(site: &Site, person: &Person, report: &mut Report) -> Result<()> {
    let host = format!("shop-apps-{NAME}.{ZONE}");
    report.heading(&format!("A web application behind an Ingress: {host}"));
    site.load(&Image::web(&Parts::get()?)?, RUNTIME, &WORKERS)?;
    report.line("the image is preloaded on the workers, because the demo has no image registry");
    let began = Instant::now();
    let rule = format!("--rule={host}/*=shop:80");
    let image = "--image=gatehouse.test/web:1";
    kubectl(
        person,
        report,
        &["create", "deployment", "shop", image, "--replicas=2"],
    )?;
    kubectl(
        person,
        report,
        &["expose", "deployment", "shop", "--port=80"],
    )?;
    kubectl(person, report, &["create", "ingress", "shop", &rule])?;
    let url = format!("https://{host}/");
    let answer = wait::until(&format!("{url} to respond"), PATIENCE, || {
        person.get(&url).ok().filter(|it| it.ends_with(" 200"))
    });
    let answer = answer.with_context(|| format!("last response: {:?}", person.get(&url)))?;
    report.command(&format!("curl -w ' %{{http_code}}' {url}"));
    report.result(&answer);
    let pod = answer.split_whitespace().next().unwrap_or_default();
    report.moment(
        "deploy a web application",
        began,
        &format!("200 from pod {pod}"),
    );
    Ok(())
}

/// The router's scan shows that the hosts respond to those whom they admit.
fn neighbour(site: &Site, report: &mut Report) -> Result<()> {
    report.heading("A neighbour on the same network tries to get in");
    let began = Instant::now();
    site.add_node_port("m1", "shop")?;
    for worker in WORKERS {
        let reached = site.neighbour_reaches("m1", "shop", worker)?;
        ensure!(
            reached.is_empty(),
            "through {worker}, the neighbour reaches {reached:?}"
        );
        report.holds(&format!(
            "with routes through {worker}, it reaches no pod, ClusterIP or NodePort"
        ));
    }
    for host in site.hosts.iter().map(|it| it.host()) {
        let name = &host.name;
        for address in [host.v4, host.v6] {
            let open = scan(&site.stranger.namespace, address)?;
            ensure!(
                open == [SSH],
                "the neighbour reaches {} ports of {address}, not only SSH",
                open.len()
            );
        }
        let routed = if name == MASTER {
            API_SERVER
        } else {
            INGRESS_HTTPS
        };
        let open = scan(&site.fleet.routers[0].host.namespace, host.v4)?;
        ensure!(
            open == [SSH, routed],
            "the router reaches the ports {open:?} of {name}"
        );
        report.holds(&format!("of {name}'s 65,535 TCP ports it reaches only SSH, over IPv4 and IPv6; the router also reaches {routed}"));
    }
    report.line("`firewall.ssh_from` in cluster.yaml closes SSH too");
    report.moment("scan from a neighbour", began, "only SSH is reachable");
    Ok(())
}

fn verify(site: &Site, report: &mut Report) -> Result<()> {
    report.heading("Verify the cluster");
    let began = Instant::now();
    report.command("provisioner verify");
    let table = site.provision(&["verify"], 0)?.stdout;
    report.result(&table);
    let passed = format!("{} checks passed", table.matches(" passed ").count());
    report.moment("provisioner verify", began, &passed);
    Ok(())
}

fn destroy(site: &Site, before: &[Vec<String>], report: &mut Report) -> Result<()> {
    report.heading("Destroy the cluster");
    let began = Instant::now();
    provision(site, report, &["destroy", "--yes"])?;
    let took = began.elapsed();
    for (host, before) in site.hosts.iter().zip(before) {
        site.is_as_before(&host.host().name, before)?;
    }
    let count: usize = before.iter().map(Vec::len).sum();
    report.holds(&format!(
        "files, rules, links, mounts and units match the initial state on all hosts ({count} compared)"
    ));
    report.moment_of(
        "provisioner destroy",
        took,
        "all hosts are back in their initial state",
    );
    Ok(())
}

/// What is on each host.
fn traces(site: &Site) -> Result<Vec<Vec<String>>> {
    let names = site.hosts.iter().map(|it| &it.host().name);
    names.map(|name| site.traces(name)).collect()
}

fn kubectl(person: &Person, report: &Report, arguments: &[&str]) -> Result<String> {
    report.command(Tool::new("kubectl").args(arguments).line());
    let output = person.kubectl(arguments)?;
    report.result(&output);
    Ok(output)
}
