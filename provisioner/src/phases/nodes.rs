//! Nodes as Kubernetes sees them: they become ready, they are vacated and come back, and those that leave are drained, taken
//! out and reset.

mod drain;
mod losses;
mod replacements;

use std::time::Duration;

use agent::storage::volume::STATIC_NODE;
use anyhow::{Context as _, Result};
use config::cluster::{ClusterSpec, Ingress};
use config::roles::Role;
use serde_json::{Value, json};

pub(crate) use self::drain::cordon;
use self::drain::vacate;
use crate::host::site::Site;
use crate::host::wait::unless;
use crate::model::error::Error;
use crate::model::kube::{self, Node, Pod, Selection};
pub(crate) use crate::model::plan::action::NodeChange as Change;
use crate::model::plan::{Action, ClusterPart, Plan, Seen, Step, View};
use crate::model::render::ingress::{self, WITHOUT_INGRESS};
use crate::model::render::{MANAGED, registrar};
use crate::model::state::Record;
use crate::model::state::nodes::{LABEL, VACATED};
use crate::phases::{Phase, etcd, removal};
use crate::volumes;
use crate::volumes::model::placement;

/// How long kubelet and pods are waited for when kubelet has begun anew.
const SETTLE: Duration = Duration::from_secs(30);

/// How long an add-on's pod may take to start.
const START: Duration = Duration::from_secs(60);

/// How long a node may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// How long finalizers may hold a deleted Node.
const DELETE_TIMEOUT: Duration = Duration::from_secs(180);

/// The value of [`VACATED`] on a node that somebody else had cordoned. It stays cordoned afterwards.
const WAS_CORDONED: &str = "was-cordoned";

/// What goes with a node: its pods, and for good what they keep on its disk.
fn lost_with(view: &View<'_>, node: &str, moved: &[String]) -> String {
    let pods = losses::of_drain(view.cluster.pods.as_deref(), node);
    let Some(volumes) = view.cluster.volumes_on(node) else {
        return format!(
            "{pods}. DATA LOSS: its local volumes are deleted (cannot list the claims: no API \
             server responds)"
        );
    };
    let lost = volumes.filter(|it| !moved.contains(&it.name));
    match Vec::from_iter(lost.map(|it| it.claim.as_str())).as_slice() {
        [] => pods,
        claims => format!(
            "{pods}. DATA LOSS: the local volumes of {} are deleted",
            claims.join(", ")
        ),
    }
}

/// Deletes the nodes that restored data has and the file does not. It precedes the add-ons, whose rollouts would wait for them.
pub(super) fn plan_unlisted(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    let Some(first) = view.masters().next().filter(|_| cluster.deletes_unlisted) else {
        return;
    };
    let may_exist = match &view.cluster.nodes {
        Some(nodes) => nodes.keys().any(|it| is_unlisted(view.spec, it)),
        None => etcd::exists(view),
    };
    if may_exist {
        let (what, reason) = (
            "delete the nodes of former hosts",
            "they are not in the cluster file",
        );
        let action = Action::Node(Change::DeleteUnlisted);
        let step = Step::new(phase, &first.host.name, what, reason, action);
        plan.steps.push(step.alone().interrupting(
            "their pods, if they are still running, and deletes their local volumes",
        ));
    }
}

fn is_unlisted(spec: &ClusterSpec, node: &str) -> bool {
    spec.hosts().all(|(_, host)| host.name != node)
}

/// Adds a wait for every worker that is not ready.
pub(super) fn plan_ready(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for seen in view.workers() {
        let name = &seen.host.name;
        let reason = match view.cluster.node(name) {
            Some(node) if node.ready || node.vacated => continue,
            Some(_) => "the node is NotReady",
            None => {
                plan.steps.extend(registration(phase, seen, plan));
                "the node is not registered"
            }
        };
        let what = "wait until the node is ready";
        let action = Action::Node(Change::Ready);
        plan.steps
            .push(Step::new(phase, name, what, reason, action));
    }
}

/// Adds a step for every ready node whose topology labels differ from the cluster file. Other nodes get them when they are ready.
pub(super) fn plan_labels(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    for seen in view.workers() {
        let name = &seen.host.name;
        let Some(node) = view.cluster.node(name).filter(|node| node.ready) else {
            continue;
        };
        let wanted = view.spec.topology_labels(name);
        let mut differing = wanted
            .iter()
            .filter(|(label, value)| node.labels.get(**label) != Some(value));
        if let Some((label, value)) = differing.next() {
            let reason = format!("its label {label} is not {value}");
            let action = Action::Node(Change::Label);
            plan.steps
                .push(Step::new(phase, name, "label the node", &reason, action));
        }
    }
}

/// kubelet registers its node only when it starts, so a deleted Node needs a restart.
fn registration(phase: Phase, seen: &Seen<'_>, plan: &Plan) -> Option<Step> {
    const UNIT: &str = "kubelet.service";
    let name = &seen.host.name;
    let restarts = plan
        .steps
        .iter()
        .any(|it| it.host == *name && restarts_kubelet(it));
    let (what, reason) = ("restart kubelet", "its Node does not exist");
    (seen.facts.is_active(UNIT) && !restarts)
        .then(|| Step::new(phase, name, what, reason, Action::Restart(UNIT)))
}

/// Its pods go elsewhere for a while, if there is an elsewhere.
pub(super) fn leaving_step(phase: Phase, view: &View<'_>, host: &str, reason: &str) -> Step {
    let what = "cordon and drain the node";
    Step::new(phase, host, what, reason, Action::Node(Change::Vacate))
        .interrupting(&losses::of_drain(view.cluster.pods.as_deref(), host))
}

/// It takes pods again.
pub(super) fn return_step(phase: Phase, host: &str) -> Step {
    let (what, reason) = ("uncordon the node", "it was drained");
    Step::new(phase, host, what, reason, Action::Node(Change::Return))
}

pub(crate) fn plan_departures(
    phase: Phase,
    view: &View<'_>,
    cluster: &ClusterPart,
    plan: &mut Plan,
) {
    let placements = placement::departures(view, cluster);
    for records in view.leaving_by_host() {
        let record = &records[0];
        let name = &record.name;
        let step = |what: &str, action| removal_step(phase, view, record, what, action);
        let abandoned = view.abandoned.contains(name);
        if record.role.is_worker() {
            let placement = &placements[name];
            plan.steps.extend(volumes::phases::departure(
                phase, view, cluster, name, placement,
            ));
            let all = placement
                .groups
                .iter()
                .flatten()
                .chain(&placement.without_room);
            let moved = Vec::from_iter(all.map(|it| it.volume.name().to_owned()));
            plan.steps.push(if abandoned {
                step("delete the node", Action::Node(Change::Delete))
                    .interrupting("its pods, if they are still running")
            } else {
                step("drain and delete the node", Action::Node(Change::Drain))
                    .interrupting(&lost_with(view, name, &moved))
            });
        }
        plan_host_removal(phase, view, records, plan);
    }
}

/// Adds the steps that take a leaving host out of etcd and reset it. An edge host has no Node, and needs only these.
pub(crate) fn plan_host_removal(
    phase: Phase,
    view: &View<'_>,
    records: &[Record],
    plan: &mut Plan,
) {
    for record in records {
        plan.steps.extend(etcd::departure(phase, view, record));
    }
    let record = &records[0];
    if !view.abandoned.contains(&record.name) {
        let reset = removal_step(
            phase,
            view,
            record,
            "reset the host",
            Action::Reset(record.role),
        );
        plan.steps.push(reset.interrupting(&format!(
            "all {} components on it, and deletes their data",
            view.target.noun()
        )));
    }
}

fn removal_step(
    phase: Phase,
    view: &View<'_>,
    record: &Record,
    what: &str,
    action: Action,
) -> Step {
    let reason = format!("it is not in the {} file", view.target.noun());
    Step::new(phase, &record.name, what, &reason, action).alone()
}

/// Does what [`plan_departures`] and the workers' phase found.
///
/// # Errors
/// If the node does not become ready, or a pod does not go, in time.
pub(crate) fn run(site: &Site<'_>, host: &str, change: &Change) -> Result<()> {
    match change {
        Change::Ready => ready(site, host),
        Change::Label => label(site, host),
        Change::Settle => {
            hear(site, host)?;
            settle(site, host)
        }
        Change::Serve => ingress_serves(site, host),
        Change::Vacate => vacate(site, host).map(drop),
        Change::Return => {
            hear(site, host)?;
            ready(site, host)?;
            settle(site, host)?;
            match take_back(site, host)? {
                true => replicas_return(site, host),
                false => Ok(()),
            }
        }
        Change::Drain if find(site, host)?.is_some() => drain_and_delete(site, host),
        Change::Drain | Change::Delete => {
            removal::confirm(site, Role::Worker, host)?;
            delete(site, host)
        }
        Change::DeleteUnlisted => {
            let nodes = site.kube().list(&kube::names("nodes"))?;
            let mut unlisted = nodes
                .iter()
                .map(|it| &it.name)
                .filter(|it| is_unlisted(site.spec, it));
            unlisted.try_for_each(|it| delete(site, it))
        }
    }
}

/// Drains a node that stays in the cluster, and waits until its ingress has finished its requests.
pub(crate) fn empty(site: &Site<'_>, host: &str) -> Result<()> {
    if !vacate(site, host)? {
        let cause = site.skipped().remove(host).unwrap_or_default();
        return Err(Error::Blocked(cause).into());
    }
    ingress_leaves(site, host)
}

fn drain_and_delete(site: &Site<'_>, host: &str) -> Result<()> {
    if !vacate(site, host)? {
        return Ok(());
    }
    ingress_leaves(site, host)?;
    if let Err(refusal) = removal::confirm(site, Role::Worker, host) {
        take_back(site, host).with_context(|| format!("{refusal:#}"))?;
        return Err(refusal);
    }
    delete(site, host)
}

fn find(site: &Site<'_>, host: &str) -> Result<Option<Node>> {
    site.kube().get(&kube::nodes().name(host))
}

fn node(site: &Site<'_>, host: &str) -> Result<Node> {
    find(site, host)?.with_context(|| format!("node {host} is not registered"))
}

fn patch(site: &Site<'_>, host: &str, patch: &Value) -> Result<()> {
    site.kube().patch("nodes", None, host, patch)
}

fn ready(site: &Site<'_>, host: &str) -> Result<()> {
    let what = format!("node {host} to be ready");
    site.poll(host, &what, READY_TIMEOUT).require(|| {
        Ok(match node(site, host) {
            Ok(node) if node.is_ready() => Vec::new(),
            Ok(node) => vec![
                node.readiness()
                    .map(|it| it.message.clone())
                    .unwrap_or_default(),
            ],
            Err(error) if error.is::<Error>() => return Err(error),
            Err(error) => vec![format!("{error:#}")],
        })
    })?;
    label(site, host)
}

/// The API sets the labels, because kubelet applies its own only when it registers the node.
fn label(site: &Site<'_>, host: &str) -> Result<()> {
    let mut labels = site.spec.topology_labels(host);
    labels.insert(LABEL, String::new());
    patch(site, host, &json!({"metadata": {"labels": labels}}))
}

/// Processors and memory in bytes, as its kubelet tells them.
///
/// # Errors
/// It does not become ready in time.
pub(super) fn capacity(site: &Site<'_>, host: &str) -> Result<(u32, u64)> {
    hear(site, host)?;
    ready(site, host)?;
    let reported = node(site, host)?.status.capacity;
    let capacity = || {
        let (cpus, memory) = (reported.get("cpu")?, reported.get("memory")?);
        let kibibytes: u64 = memory.strip_suffix("Ki")?.parse().ok()?;
        Some((cpus.parse().ok()?, kibibytes << 10))
    };
    capacity().with_context(|| format!("cannot parse the node's capacity: {reported:?}"))
}

/// Until the API has heard from the kubelet that runs now: before that, it tells how everything was.
fn hear(site: &Site<'_>, host: &str) -> Result<()> {
    // Both by the worker's clock, in the form of the API's times. `date` cannot parse the abbreviations of most time zones.
    const BEGAN: &str = "export TZ=UTC LC_ALL=C; date --date=\"$(systemctl show --value --property=ActiveEnterTimestamp kubelet.service)\" +%FT%TZ";
    let began = site.run(host, &["sh", "-c", BEGAN], "")?;
    let heard = || node(site, host).map(|it| it.readiness()?.last_heartbeat_time.clone());
    site.poll(host, "kubelet's heartbeat", SETTLE)
        .best_effort(|| Ok(unless(heard()?.as_deref() >= Some(began.trim()))))
}

/// Some pods may never be ready, which is their owner's business: nobody waits for them for long.
fn settle(site: &Site<'_>, host: &str) -> Result<()> {
    // What kubelet says of pods comes a moment after its first word.
    site.environment.clock.sleep(Duration::from_secs(3));
    site.poll(host, "its pods to be ready", SETTLE)
        .best_effort(|| {
            Ok(match site.kube().list(&kube::pods().on_node(host)) {
                Ok(pods) => pods
                    .iter()
                    .filter(|it| it.is_running && !it.is_ready)
                    .map(Pod::full_name)
                    .collect(),
                Err(error) => vec![format!("{error:#}")],
            })
        })
}

fn ingress_pods(host: &str) -> Selection<Pod> {
    kube::pods().namespace(ingress::NAME).on_node(host)
}

pub(super) fn remove_ingress_if_drained(site: &Site<'_>, host: &str) -> Result<()> {
    match node(site, host)?.metadata.annotations.contains_key(VACATED) {
        true => ingress_leaves(site, host),
        false => Ok(()),
    }
}

/// Before a vacated host goes off: its ingress finishes the requests that are under way.
pub(super) fn ingress_leaves(site: &Site<'_>, host: &str) -> Result<()> {
    patch(
        site,
        host,
        &json!({"metadata": {"labels": {WITHOUT_INGRESS: "yes"}}}),
    )?;
    site.poll(host, "its ingress pod to terminate", SETTLE)
        .best_effort(|| Ok(unless(site.kube().list(&ingress_pods(host))?.is_empty())))
}

/// A worker's NodePorts drop routers' connections until its own ingress pod is ready. The registrar cannot tell: kube-proxy
/// sends requests from the host itself to any worker.
fn ingress_serves(site: &Site<'_>, host: &str) -> Result<()> {
    if site.spec.components.ingress == Ingress::Off {
        return Ok(());
    }
    let is_ready = || {
        let pods = site.kube().list(&ingress_pods(host))?;
        Ok(pods.iter().any(|it| it.is_ready && !it.is_terminating))
    };
    if !site
        .poll(host, "its ingress pod to be ready", START)
        .until(is_ready)?
    {
        site.say(
            host,
            "its ingress pod is not ready; routers skip it until it is",
        );
    }
    Ok(())
}

/// Replicas of DNS and Linkerd that must not share a worker have waited for this one.
fn replicas_return(site: &Site<'_>, host: &str) -> Result<()> {
    for ours in [
        kube::deployments().label(MANAGED),
        kube::deployments().namespace("linkerd"),
    ] {
        site.poll(host, "the add-ons' replicas", START)
            .best_effort(|| {
                let all = site.kube().list(&ours)?.into_iter();
                Ok(all
                    .filter(|it| it.status.unavailable_replicas > 0)
                    .map(|it| it.reference())
                    .collect())
            })?;
    }
    Ok(())
}

/// Says whether the node takes pods again: somebody else's cordon stays.
pub(crate) fn take_back(site: &Site<'_>, host: &str) -> Result<bool> {
    let opens = node(site, host)?
        .metadata
        .annotations
        .get(VACATED)
        .is_none_or(|it| it != WAS_CORDONED);
    // In one request: once the mark is gone, no later run undoes the rest.
    let mut changes =
        json!({"metadata": {"annotations": {VACATED: null}, "labels": {WITHOUT_INGRESS: null}}});
    if opens {
        changes["spec"] = json!({"unschedulable": null});
    }
    patch(site, host, &changes)?;
    if announces(site) {
        // A cancelled wait must not leave the worker without routes.
        let waited = ingress_serves(site, host);
        site.start(host, registrar::UNIT).and(waited)?;
    }
    Ok(opens)
}

fn announces(site: &Site<'_>) -> bool {
    site.edge.is_some() && site.spec.components.registrar
}

/// What the node still runs is forgotten with it, so that nobody is led there.
fn delete(site: &Site<'_>, host: &str) -> Result<()> {
    let wait = site.poll(host, "its Node to be deleted", DELETE_TIMEOUT);
    site.kube()
        .delete_and_wait(&kube::names("nodes").name(host), wait)?;
    site.kube().force_delete(&kube::pods().on_node(host))?;
    // Claims of them stay, and say that they have lost theirs.
    site.kube()
        .delete(&kube::names("persistentvolumes").label(&format!("{STATIC_NODE}={host}")))?;
    // Until kube-proxy has heard of it everywhere.
    site.environment.clock.sleep(Duration::from_secs(2));
    Ok(())
}

/// A kubelet that begins takes none of its pods for ready until it has asked them, and Services lead to none of them. Were it
/// so on all workers, they would lead nowhere.
pub(super) fn restarts_kubelet(step: &Step) -> bool {
    matches!(&step.action, Action::Component(component, change) if component.name == "kubelet" && change.restart)
}
