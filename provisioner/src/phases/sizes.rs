//! A changed `size`: one host after the other is vacated, resized by the platform, and taken back. Each host notes the size that
//! it was given last.

use std::process::{Command, Stdio};
use std::time::Duration;

use agent::component::{Component, Content, File};
use agent::facts::{Facts, FileFact, Query};
use agent::layout::{self, MASTER_UNITS};
use anyhow::{Context as _, Result, bail};
use config::cluster::Host;

use super::Phase;
use super::nodes;
use crate::host::site::Site;
use crate::host::wait;
use crate::model::plan::capacity::{lacks, lacks_for};
use crate::model::plan::difference;
use crate::model::plan::{Action, ClusterPart, Plan, Seen, Step, View};
use crate::model::render;
use crate::model::render::etcd::etcdctl;

/// How long a master's parts may take once it is back.
const START_SECONDS: u64 = 120;

/// The path that the plan looks at.
pub(crate) fn path() -> String {
    format!("{}/size", layout::STATE)
}

pub(crate) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    let others = view.workers().count() > 1;
    let mut hosts: Vec<&Seen<'_>> = view.hosts.iter().collect();
    // Whoever leads etcd is the last master.
    hosts.sort_by_key(|seen| (seen.role.is_worker(), view.etcd_on(seen).leads()));
    for seen in hosts {
        let name = &seen.host.name;
        let note = component(seen.host);
        let noted = matches!(seen.facts.files.get(&path()), Some(FileFact::File { .. }));
        let changes = noted && difference::of(&note, seen.facts, &view.known).is_some();
        let is_resized = cluster.can_resize || !lacks(seen).is_empty();
        if changes && is_resized {
            let (size, reason) = (seen.host.size, "its size changed in the cluster file");
            let resize = Step::new(
                phase,
                name,
                format!("resize to {size}"),
                reason,
                Action::Resize,
            )
            .interrupting("everything on the host while it is powered off");
            // Its pods need the worker that is left out of this plan.
            if seen.role.is_worker() && view.workers().count() < view.spec.workers.len() {
                plan.defer("no worker is skipped", |plan| plan.steps.push(resize));
                continue;
            }
            let vacates = seen.role.is_worker() && others;
            let first = plan.steps.len();
            if vacates {
                plan.steps
                    .push(nodes::leaving_step(phase, view, name, reason));
            }
            plan.steps.push(resize);
            if vacates {
                plan.steps.push(nodes::return_step(phase, name));
            }
            for step in &mut plan.steps[first..] {
                step.alone = true;
            }
        }
        plan.component(phase, view, seen, note);
    }
}

fn component(host: &Host) -> Component {
    Component {
        files: vec![File {
            path: path(),
            mode: 0o644,
            owner: None,
            content: Content::Text(format!("{}\n", host.size)),
            live: true,
        }],
        ..render::empty("note of its size")
    }
}

/// Has the platform resize a host, or waits until somebody has.
///
/// # Errors
/// The command fails, or the host does not come back with what its size asks for.
pub(crate) fn run(site: &Site<'_>, host: &str) -> Result<()> {
    let own = site.host(host)?;
    let is_master = site.masters().any(|it| it == host);
    if is_master {
        for unit in MASTER_UNITS {
            // They stay enabled, so that they start with the host, whatever becomes of us.
            site.run(host, &["systemctl", "stop", unit], "")?;
        }
    } else if site.spec.workers.len() > 1 {
        nodes::ingress_leaves(site, host)?;
    }
    let size = own.size;
    match (
        &site.environment.resize,
        site.spec.resize.command.split_first(),
    ) {
        (Some(resize), _) => wait::reporting(site.environment, host, "the resize", || resize(own))?,
        (None, Some((program, arguments))) => {
            wait::reporting(site.environment, host, "`resize.command`", || {
                ask_platform(own, program, arguments)
            })?
        }
        (None, None) => site.say(
            host,
            &format!("resize the host to {size} now; waiting for it"),
        ),
    }
    wait_until_back(site, host)?;
    if is_master {
        // Most platforms have booted it, which has started them. One that resizes what is running has not.
        for unit in MASTER_UNITS.iter().rev() {
            site.start(host, unit)?;
        }
        let health = etcdctl(&["endpoint", "health"]);
        site.wait(host, "its etcd member to be healthy", health, START_SECONDS)?;
        return wait_for_api_server(site, host, Duration::from_secs(START_SECONDS));
    }
    let (cpus, memory) = nodes::capacity(site, host)?;
    match &lacks_for(size, cpus, memory)[..] {
        [] => Ok(()),
        lacks => bail!("according to Kubernetes, {}", lacks.join(", and ")),
    }
}

pub(super) fn wait_for_api_server(site: &Site<'_>, host: &str, timeout: Duration) -> Result<()> {
    site.poll(host, "its API server to be ready", timeout)
        .retry(|| site.kube().on(host).probe("/readyz"))?
        .context("its API server is not ready")
}

fn ask_platform(host: &Host, program: &str, arguments: &[String]) -> Result<()> {
    let size = host.size;
    let output = Command::new(program)
        .args(arguments)
        .env("GATEHOUSE_HOST", &host.name)
        .env("GATEHOUSE_ADDRESS", host.address.to_string())
        .env("GATEHOUSE_SIZE", size.as_str())
        .env("GATEHOUSE_CPUS", size.cpus().to_string())
        .env(
            "GATEHOUSE_MEMORY_MIB",
            (size.memory_bytes() >> 20).to_string(),
        )
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("run {program} (`resize.command`)"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{program} failed with {}: {}", output.status, said.trim());
    }
    Ok(())
}

fn wait_until_back(site: &Site<'_>, host: &str) -> Result<()> {
    let (size, limit) = (site.host(host)?.size, site.spec.resize.timeout);
    let lacks = site.poll(host, "the resize", limit).remaining(|| {
        let facts = site
            .reconnect(host)
            .and_then(|()| site.facts(host, Query::default()));
        Ok(match facts {
            Ok(Facts { machine, .. }) => lacks_for(size, machine.cpus, machine.memory_bytes),
            Err(error) => vec![format!("{error:#}")],
        })
    })?;
    if !lacks.is_empty() {
        bail!(
            "the host was not resized to {size} within {} s: {}",
            limit.as_secs(),
            lacks.join(", and ")
        );
    }
    Ok(())
}
