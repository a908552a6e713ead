//! Applies, repairs and removes the manifests of the [add-ons](crate::model::render::addons).

pub(crate) mod drift;
mod gateway;
mod metrics_certificate;

use std::time::Duration;

use agent::sha256;
use anyhow::{Context as _, Result, anyhow};
use config::cluster::IngressController;
use serde_json::{Value, json};

use crate::host::site::Site;
use crate::model::bundle::Bundle;
use crate::model::kube::{self, Workload};
use crate::model::plan::{Action, ClusterPart, Plan, Step, View, names};
use crate::model::render;
pub(crate) use crate::model::render::Manifest;
use crate::model::render::addons::gateway::{ADDON as GATEWAY, needs_definitions};
use crate::model::render::addons::{admission, metrics_server, network_policies, pod_security};
use crate::model::render::ingress::template;
use crate::model::stack;
use crate::model::state::addons::NOTE;
use crate::phases::{Phase, ingress, rollout};
use crate::volumes;

const CLASS: &str = "IngressClass";

pub(crate) fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    for seen in view.masters() {
        plan.components(phase, view, seen);
    }
    plan_manifests(phase, view, cluster, plan, |it| {
        let elsewhere = [
            network_policies::MANIFEST,
            admission::MANIFEST,
            pod_security::POLICY_MANIFEST,
        ];
        !it.is_ingress() && !elsewhere.contains(&it.name)
    });
    plan_removals(phase, view, plan);
    volumes::phases::plan_repairs(phase, view, plan);
    // A meshed ingress needs the injector, and follows it.
    if !view.stack.linkerd {
        plan_ingress(phase, view, cluster, plan);
    }
}

pub(crate) fn plan_ingress(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    plan_manifests(phase, view, cluster, plan, Manifest::is_ingress);
    // They admit what the new controller enforces.
    plan_manifests(phase, view, cluster, plan, |it| {
        it.name == admission::MANIFEST
    });
    if let Some(first) = view.masters().next() {
        plan.steps
            .extend(ingress::removals(phase, view, &first.host.name, |it| {
                is_noted(view, it)
            }));
    }
}

fn plan_removals(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let Some(first) = view.masters().next() else {
        return;
    };
    let unwanted = render::addons::switched_off(view.spec, view.stack).into_iter();
    for manifest in unwanted.filter(|it| is_noted(view, it)) {
        let (what, reason) = (
            format!("remove {}", manifest.name),
            "it is switched off, or the bundle lacks it",
        );
        let action = Action::RemoveManifest(manifest);
        plan.steps
            .push(Step::new(phase, &first.host.name, what, reason, action).alone());
    }
}

pub(super) fn plan_manifests(
    phase: Phase,
    view: &View<'_>,
    cluster: &ClusterPart,
    plan: &mut Plan,
    is_due: fn(&Manifest) -> bool,
) {
    let Some(first) = view.masters().next() else {
        return;
    };
    let host = &first.host.name;
    let manifests = render::manifests(view.spec, view.stack, view.images);
    let live = &view.cluster.objects;
    for manifest in manifests.into_iter().filter(is_due) {
        let noted = noted_as(view, &key(&manifest));
        let noted = noted.as_deref();
        let is_current = noted == Some(&sha256::of(text(&manifest)));
        let drift = live.as_ref().map(|it| drift::of(&manifest, is_current, it));
        let reason = match (noted, drift.as_ref().and_then(drift::Drift::damage)) {
            (None, _) => "it is not installed".to_owned(),
            _ if !is_current => "the installed version differs".to_owned(),
            (_, Some(damage)) => damage,
            (_, None) => continue,
        };
        let overwrites = match &drift {
            Some(drift) => drift.overwrites(),
            None => noted.map(|_| {
                "any changes to its objects (cannot list them: no API server responds)".to_owned()
            }),
        };
        if manifest.name == render::ingress::NODE_PORTS {
            plan.steps
                .extend(ingress::comparison(phase, view, cluster, host));
        }
        let what = format!("apply {}", names::standard(manifest.name));
        let action = Action::Manifest(manifest);
        plan.steps.push(Step {
            interrupts: overwrites,
            ..Step::new(phase, host, what, &reason, action).alone()
        });
    }
}

/// Whether the cluster has some version of a manifest.
fn is_noted(view: &View<'_>, manifest: &Manifest) -> bool {
    noted_as(view, &key(manifest)).is_some()
}

/// Whether the cluster has another version of a manifest.
#[must_use]
pub(crate) fn is_outdated(view: &View<'_>, manifest: &Manifest) -> bool {
    noted_as(view, &key(manifest)).is_some_and(|it| it != sha256::of(text(manifest)))
}

/// Whether the cluster has exactly the ingress that would be applied now.
#[must_use]
pub(crate) fn is_ingress_current(view: &View<'_>) -> bool {
    let manifests = render::manifests(view.spec, view.stack, view.images);
    let mut ingress = manifests.iter().filter(|it| it.is_ingress());
    ingress.all(|it| noted_as(view, &key(it)) == Some(sha256::of(text(it))))
}

/// What is noted under a key.
pub(crate) fn noted_as(view: &View<'_>, key: &str) -> Option<String> {
    view.cluster.applied.as_ref()?.get(key).cloned()
}

/// A manifest's name as a key of the ConfigMap.
pub(super) fn key_of(name: &str) -> String {
    name.replace(' ', "-")
}

fn key(manifest: &Manifest) -> String {
    key_of(manifest.name)
}

fn text(manifest: &Manifest) -> String {
    kube::list_text(&manifest.objects)
}

/// Removes what a manifest has, but not what others share with it: its namespace and its class.
///
/// # Errors
/// If the API server refuses it.
pub(crate) fn remove(site: &Site<'_>, manifest: &Manifest) -> Result<()> {
    let is_shared = |it: &&Value| it["kind"] == "Namespace" || it["kind"] == CLASS;
    let mut own = Vec::new();
    for object in manifest.objects.iter().filter(|it| !is_shared(it)) {
        let is_gone = needs_definitions(object) && !gateway::has_definitions(site)?;
        if !is_gone && !is_taken_over(site, object)? {
            own.push(object.clone());
        }
    }
    site.kube().delete_listed(&kube::list_text(&own))?;
    note(site, &key(manifest), &Value::Null)
}

/// Whether it is an APIService that the tenant has pointed at a server of its own.
fn is_taken_over(site: &Site<'_>, object: &Value) -> Result<bool> {
    let live = kube::values(
        "apiservices.apiregistration.k8s.io",
        &["spec", "service", "name"],
    )
    .name(object["metadata"]["name"].as_str().unwrap_or_default());
    Ok(object["kind"] == "APIService"
        && site
            .kube()
            .get(&live)?
            .is_some_and(|it| object["spec"]["service"]["name"] != it.value))
}

/// What is noted of a manifest once it was applied.
#[cfg(test)]
pub(crate) fn noted(manifest: &Manifest) -> (String, String) {
    (key(manifest), sha256::of(text(manifest)))
}

/// What has pods that must become ready.
fn workloads(manifest: &Manifest) -> impl Iterator<Item = Workload> {
    let has_pods = |it: &&Value| {
        matches!(
            it["kind"].as_str(),
            Some("Deployment" | "DaemonSet" | "StatefulSet")
        )
    };
    manifest
        .objects
        .iter()
        .filter(has_pods)
        .map(|it| serde_json::from_value(it.clone()).expect("our own workloads are valid"))
}

/// Starts the pods of manifests anew, as many at a time as each workload allows.
///
/// # Errors
/// If they do not become ready in time.
pub(crate) fn restart(site: &Site<'_>, manifests: &[Manifest]) -> Result<()> {
    for workload in manifests.iter().flat_map(workloads) {
        site.kube().restart(&workload)?;
        rollout::wait(site, &workload)?;
    }
    Ok(())
}

/// The manifest as it is applied: with F5's template, patched, from the bundle's image.
///
/// # Errors
/// If the image has no template, or the patches do not apply to it.
pub(crate) fn complete(manifest: &Manifest, bundle: &Bundle) -> Result<Manifest> {
    let mut manifest = manifest.clone();
    let image = stack::ingress::image(IngressController::F5);
    let data = manifest
        .objects
        .iter_mut()
        .filter_map(|it| it.get_mut("data"));
    for empty in data.filter_map(|it| it.get_mut(template::FILE)) {
        let patched = bundle
            .text_in_image(image, template::FILE)
            .and_then(|it| template::patch(&it).map_err(anyhow::Error::msg));
        let patched = patched.map_err(|error| {
            anyhow!("{image}: {error:#}. Use the version of nginx-ingress that `provisioner bundle list` shows")
        })?;
        *empty = patched.into();
    }
    Ok(manifest)
}

/// Applies a manifest, waits until its pods are ready, and notes that it was.
///
/// # Errors
/// If the API server refuses it, or its pods do not become ready in time.
pub(crate) fn run(site: &Site<'_>, manifest: &Manifest) -> Result<()> {
    let mut complete = complete(manifest, site.bundle.context("there is no bundle")?)?;
    volumes::phases::prepare(site, &mut complete.objects)?;
    if manifest.name == metrics_server::ADDON.name {
        metrics_certificate::fill(site, &mut complete.objects)?;
    }
    if manifest.name == GATEWAY.name {
        gateway::install_definitions(site)?;
    }
    for class in manifest.objects.iter().filter(|it| it["kind"] == CLASS) {
        replace(site, class)?;
    }
    site.kube().apply(&complete.objects)?;
    for workload in workloads(manifest) {
        rollout::wait(site, &workload)?;
    }
    if manifest.name == GATEWAY.name {
        gateway::wait_until_programmed(site)?;
    }
    note(site, &key(manifest), &sha256::of(text(manifest)).into())
}

/// A class keeps its controller for life, so it makes room for one with another. Its Ingress objects stay.
fn replace(site: &Site<'_>, class: &Value) -> Result<()> {
    let name = class["metadata"]["name"].as_str().unwrap_or_default();
    let existing =
        kube::values("ingressclasses.networking.k8s.io", &["spec", "controller"]).name(name);
    if site
        .kube()
        .get(&existing)?
        .is_none_or(|it| class["spec"]["controller"] == it.value)
    {
        return Ok(());
    }
    let wait = site.poll(
        &site.spec.name,
        "the old IngressClass to be deleted",
        Duration::from_secs(60),
    );
    site.kube().delete_and_wait(&existing, wait).map(drop)
}

/// Notes the SHA-256 of what was applied, or forgets it.
pub(crate) fn note(site: &Site<'_>, key: &str, hash: &Value) -> Result<()> {
    let entry = json!({"data": {key: hash}});
    let patch = || {
        site.kube()
            .patch("configmaps", Some("kube-system"), NOTE, &entry)
    };
    if patch().is_ok() {
        return Ok(());
    }
    // The first one makes it.
    let kept = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NOTE, "namespace": "kube-system"},
    });
    site.kube().apply(&[kept])?;
    patch()
}
