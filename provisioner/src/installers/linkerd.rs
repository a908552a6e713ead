//! Linkerd, the service mesh: its own command line says which objects it is made of, and we make its authorities.
//!
//! The anchors and their keys are a Secret, so that etcd's encryption and backups hold them; Linkerd gets the certificates, and
//! an issuer below the first one.

mod proxies;
mod state;

use std::time::Duration;

use agent::layout;
use agent::protocol::{NewFile, Source};
use agent::renewal::mesh::{ANCHORS, CREDENTIAL_FLAGS, NAMESPACE};
use agent::sha256;
use anyhow::{Context as _, Result, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use self::state::State;
use super::Installer;
use crate::checks::health;
use crate::host::site::Site;
use crate::model::kube::{self, Data, Pod, Summary};
use crate::model::pki::mesh::Anchors;
use crate::model::pki::rotation::Step as Rotation;
use crate::model::plan::action::AddonChange as Change;
use crate::model::plan::{Action, ClusterPart, Phase, Plan, Step, View};
use crate::model::problem::{Code, Problem};
use crate::model::render::addons::linkerd::{ADDON, settings};
use crate::model::render::addons::network_policies;
use crate::model::render::ingress;
use crate::phases::{addons, rollout};

/// The label of everything that Linkerd installs or injects.
const LABEL: &str = "linkerd.io/control-plane-ns";
pub(super) const INSTALLER: Installer = Installer {
    addon: ADDON,
    phase: Phase::Mesh,
    plan,
    queries: state::questions,
    preflight,
    run,
    rotate_ca: rotate,
    status: state::status,
};

/// By which the cluster knows which one it has.
const NOTE: &str = "linkerd";
/// Under this key the cluster notes the Deployments that were installed.
const DEPLOYMENTS: &str = "linkerd-deployments";
/// Where a master keeps the issuer's key while Linkerd's command line reads it. In memory.
const FOLDER: &str = "/run/gatehouse-mesh";
const CRDS: &str = "customresourcedefinitions.apiextensions.k8s.io";
/// The issuer is renewed this long before it ends. Linkerd warns 60 days before.
const SOON: i64 = 65 * 24 * 60 * 60;

/// A little more than the grace period of an ingress pod.
const EXIT_TIMEOUT: Duration = Duration::from_secs(330);

fn preflight(view: &View<'_>) -> Vec<Problem> {
    let version = view.stack.versions.get("linkerd");
    vec![Code::Version.at(
        "Linkerd",
        false,
        format!(
            "{} is an edge release: there has been no open-source stable release since \
             February 2024. Each release supports only some Kubernetes versions; this one \
             needs 1.31 or newer",
            version.map_or("it", String::as_str)
        ),
    )]
}

fn plan(phase: Phase, view: &View<'_>, cluster: &ClusterPart, plan: &mut Plan) {
    for seen in view.masters() {
        plan.components(phase, view, seen);
    }
    plan_control_plane(phase, view, plan);
    if view.stack.linkerd {
        addons::plan_ingress(phase, view, cluster, plan);
    }
}

fn plan_control_plane(phase: Phase, view: &View<'_>, plan: &mut Plan) {
    let Some(first) = view.masters().next() else {
        return;
    };
    let noted = addons::noted_as(view, NOTE);
    let (what, reason, change) = if view.spec.components.linkerd {
        let arguments = arguments(view);
        let version = view.stack.versions.get("linkerd");
        let version = version.map_or("", String::as_str);
        let sum = sha256::of(format!("{version} {}", arguments.join(" ")));
        let state = State::of(view);
        let reason = match noted {
            None => "it is not installed",
            Some(noted) if noted != sum => "the installed version or settings differ",
            Some(_)
                if state
                    .issuer_end
                    .is_some_and(|end| end - view.known.now < SOON) =>
            {
                "its issuer certificate expires soon"
            }
            Some(_) if !state.missing.is_empty() => "some of its objects were deleted",
            Some(_) => return,
        };
        let change = Change::Install(arguments, sum);
        (format!("apply Linkerd {version}"), reason, change)
    } else if noted.is_some() {
        let reason = "it is not enabled in the cluster file";
        ("remove Linkerd".to_owned(), reason, Change::Remove)
    } else {
        return;
    };
    let action = Action::Addon(ADDON.name, change);
    let step = Step::new(phase, &first.host.name, what, reason, action);
    plan.steps.push(step.alone());
}

fn arguments(view: &View<'_>) -> Vec<String> {
    settings(view.spec, view.stack, view.images)
}

/// Does what was planned.
///
/// # Errors
/// If a master or the API server refuses it, or its pods do not become ready in time.
fn run(site: &Site<'_>, change: &Change) -> Result<()> {
    match change {
        Change::Install(arguments, sum) => {
            // Its webhooks fail closed: do not add them to a cluster whose API servers cannot reach pods.
            if site
                .kube()
                .get(&kube::names("namespaces").name(NAMESPACE))?
                .is_none()
            {
                health::network::wait(site)?;
            }
            install(site, arguments, &anchors(site)?)?;
            addons::note(site, NOTE, &sum.as_str().into())
        }
        Change::Remove => remove(site),
    }
}

/// Takes the anchors a step further, and has Linkerd know. Nothing to do where there is none.
///
/// # Errors
/// As [`run`].
fn rotate(site: &Site<'_>, view: &View<'_>, step: Rotation) -> Result<()> {
    if addons::noted_as(view, NOTE).is_none() {
        return Ok(());
    }
    let next = anchors(site)?.after(step, &site.spec.name);
    let next = next.map_err(|error| anyhow!("Linkerd's trust anchor {error}"))?;
    keep(site, &next)?;
    install(site, &arguments(view), &next)
}

/// Those that the cluster has, or new ones.
fn anchors(site: &Site<'_>) -> Result<Anchors> {
    let secret = kube::objects::<Data>("secrets")
        .namespace("kube-system")
        .name(ANCHORS);
    let Some(found) = site.kube().get(&secret)? else {
        let made = Anchors::make(&site.spec.name);
        let made = made.map_err(|error| anyhow!("create Linkerd's trust anchor: {error}"))?;
        keep(site, &made)?;
        return Ok(made);
    };
    let [certificates, keys] = ["anchors.crt", "anchors.key"].map(|name| {
        let bytes = STANDARD.decode(found.data.get(name).map_or("", String::as_str));
        String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default()
    });
    Anchors::read(&certificates, &keys)
        .with_context(|| format!("the Secret {ANCHORS} in kube-system contains no trust anchors"))
}

fn keep(site: &Site<'_>, anchors: &Anchors) -> Result<()> {
    let [certificates, keys] = anchors.texts();
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": ANCHORS, "namespace": "kube-system"},
        "stringData": {"anchors.crt": certificates.as_str(), "anchors.key": keys.as_str()},
    });
    // `apply` would keep another copy of the keys in an annotation.
    site.kube().apply_server_side("-", &secret.to_string())
}

fn install(site: &Site<'_>, arguments: &[String], anchors: &Anchors) -> Result<()> {
    let issuer = anchors.issuer();
    let issuer = issuer.map_err(|error| anyhow!("Linkerd's trust anchor {error}"))?;
    let [trusted, _] = anchors.texts();
    let master = site.kube().master()?;
    let file = |name: &str, text: &str| NewFile {
        path: format!("{FOLDER}/{name}"),
        mode: 0o600,
        owner: None,
        source: Source::Text(text.to_owned()),
    };
    let files = vec![
        file("anchors.crt", &trusted),
        file("issuer.crt", &issuer.certificate),
        file("issuer.key", &issuer.key),
    ];
    let credentials = CREDENTIAL_FLAGS.iter().zip(&files);
    let credentials = Vec::from_iter(credentials.map(|(flag, it)| format!("--{flag}={}", it.path)));
    let mut line = vec!["install", "--ignore-cluster"];
    line.extend(credentials.iter().chain(arguments).map(String::as_str));
    // `linkerd check` needs the Gateway API. A tenant's own version of it is left alone.
    let is_ours = site.spec.gateway != config::cluster::Gateway::Builtin
        && gateway_definitions(site)?
            .iter()
            .all(|it| !it.value.is_empty());
    let gateway = format!("--set=installGatewayAPI={is_ours}");
    let applied = site.write(&master, files).and_then(|()| {
        apply(
            site,
            &master,
            &["install", "--crds", "--ignore-cluster", &gateway],
        )?;
        apply(site, &master, &line)
    });
    let cleared = site.run(&master, &["rm", "-r", "-f", FOLDER], "");
    applied?;
    cleared?;
    // A tenant's deny-all policy would cut off the control plane, on which the meshed ingress depends.
    site.kube()
        .apply(&[network_policies::allow_all(NAMESPACE, LABEL, &[NAMESPACE])])?;
    let mut names = String::new();
    for deployment in site
        .kube()
        .list(&kube::deployments().namespace(NAMESPACE))?
    {
        rollout::wait(site, &deployment)?;
        names += &(deployment.metadata.name + "\n");
    }
    addons::note(site, DEPLOYMENTS, &names.into())?;
    // Each installation gives the injector a new certificate, and replaced pods take a moment to leave its Service.
    let service = [json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "gatehouse-dry-run"},
        "spec": {"ports": [{"port": 80}]},
    })];
    site.poll(
        &master,
        "Linkerd's proxy injector to respond",
        Duration::from_secs(60),
    )
    .require(|| site.kube().dry_run(&service))
}

/// The cluster's CRDs of the Gateway API. Those that Linkerd installed have a value.
fn gateway_definitions(site: &Site<'_>) -> Result<Vec<Summary>> {
    let mut all = site.kube().list(&kube::values(
        CRDS,
        &["metadata", "annotations", "linkerd.io/created-by"],
    ))?;
    all.retain(|it| it.name.ends_with(".gateway.networking.k8s.io"));
    Ok(all)
}

/// Applies what Linkerd's command line writes. It goes by a file, since it may hold keys and is long.
fn apply(site: &Site<'_>, master: &str, line: &[&str]) -> Result<()> {
    let program = layout::program("linkerd");
    let file = format!("{FOLDER}/objects.yaml");
    let write = [
        "sh",
        "-c",
        r#"umask 077; file=$1; shift; exec "$@" >"$file""#,
    ];
    let write = [&write[..], &["sh", &file, &program], line].concat();
    site.run(master, &write, "")?;
    // Some of them are too long for the annotation that `apply` leaves else.
    site.kube().on(master).apply_server_side(&file, "")
}

fn remove(site: &Site<'_>) -> Result<()> {
    let (master, selector) = (site.kube().master()?, format!("{LABEL}={NAMESPACE}"));
    // The ingress has just left the mesh. Its old pods may still finish requests.
    let wait = site.poll(
        &master,
        "the meshed ingress pods to terminate",
        EXIT_TIMEOUT,
    );
    site.kube().delete_and_wait(
        &kube::names("pods")
            .namespace(ingress::NAME)
            .label(&selector),
        wait,
    )?;
    let meshed = site.kube().list(&kube::pods().label(&selector))?;
    let pods = Vec::from_iter(
        meshed
            .iter()
            .filter(|it| it.namespace != NAMESPACE)
            .map(Pod::full_name),
    );
    if !pods.is_empty() {
        bail!(
            "these pods still have the Linkerd proxy and would lose connectivity: remove \
             `linkerd.io/inject` from them and their namespaces, and restart them\n    {}",
            pods.join("\n    ")
        );
    }
    // `linkerd uninstall` deletes what has this label, and the tenant's routes would go with their CRDs.
    let unlabel = json!({"metadata": {"labels": {LABEL: null}}});
    for definition in gateway_definitions(site)? {
        site.kube().patch(CRDS, None, &definition.name, &unlabel)?;
    }
    let program = layout::program("linkerd");
    let kubeconfig = format!("--kubeconfig={}", crate::model::render::admin::KUBECONFIG);
    let objects = site.run(&master, &[&program, "uninstall", &kubeconfig], "")?;
    site.kube().delete_listed(&objects)?;
    let slow = kube::names(&format!("namespaces,{CRDS}")).label(&selector);
    site.kube().wait_until_gone(
        &slow,
        site.poll(&master, "Linkerd to be deleted", EXIT_TIMEOUT),
    )?;
    addons::note(site, NOTE, &Value::Null)
}
