//! Linkerd's state in the cluster, and its health.

use std::collections::BTreeMap;

use agent::call::Call;
use agent::renewal::mesh::ISSUER;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use certificates::pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{DEPLOYMENTS, NAMESPACE, proxies};
use crate::checks::health;
use crate::host::site::Site;
use crate::installers::Report;
use crate::model::kube::{self, Selection, Summary, Workload};
use crate::model::plan::View;
use crate::model::problem::Code;
use crate::model::state::Masters;
use crate::model::target::Remedy;
use crate::phases::addons;

/// Linkerd's state in the cluster. `None`: no API server reports it.
#[derive(Debug)]
pub(super) struct State {
    /// When the issuer's certificate expires, in seconds since 1970.
    pub(super) issuer_end: Option<i64>,
    /// Deployments of which a pod is not ready.
    pub(super) not_ready: Option<Vec<String>>,
    /// Installed objects that are known to have been deleted.
    pub(super) missing: Vec<String>,
}

impl State {
    /// Parses the output of [`questions`].
    pub(super) fn of(view: &View<'_>) -> Self {
        let masters = Masters(&view.hosts);
        let deployments = masters.list("mesh", &deployments());
        let issuer = masters
            .list("mesh-issuer", &issuer())
            .map(|mut it| it.pop().unwrap_or_default().value);
        let issuer = issuer.as_deref();
        let names = |filter: fn(&&Workload) -> bool| {
            let found = deployments.as_ref()?.iter().filter(filter);
            Some(Vec::from_iter(found.map(|it| it.metadata.name.clone())))
        };
        let present = names(|_| true);
        let installed = addons::noted_as(view, DEPLOYMENTS);
        let installed = installed
            .as_deref()
            .unwrap_or("linkerd-proxy-injector")
            .split_whitespace();
        let is_gone = |name: &&str| {
            present
                .as_ref()
                .is_some_and(|all| all.iter().all(|it| it != name))
        };
        let lacks_issuer = issuer.is_some_and(|it| it.trim().is_empty());
        let missing = installed
            .filter(is_gone)
            .chain(lacks_issuer.then_some(ISSUER));
        Self {
            issuer_end: issuer.and_then(expiry),
            not_ready: names(|it| it.status.ready_replicas != it.spec.replicas.max(1)),
            missing: missing.map(str::to_owned).collect(),
        }
    }
}

/// `issuer`: a PEM certificate in base64, as a Secret stores it.
fn expiry(issuer: &str) -> Option<i64> {
    let found = pem::certificates(&STANDARD.decode(issuer.trim()).ok()?).ok()?;
    let (_, issuer) = X509Certificate::from_der(found.first()?).ok()?;
    Some(issuer.validity().not_after.timestamp())
}

/// What a master is asked about it.
pub(super) fn questions() -> BTreeMap<String, Call> {
    [
        ("mesh".to_owned(), deployments().call()),
        ("mesh-issuer".to_owned(), issuer().call()),
    ]
    .into()
}

fn deployments() -> Selection<Workload> {
    kube::deployments().namespace(NAMESPACE)
}

/// Only the certificate: the key stays on the master.
fn issuer() -> Selection<Summary> {
    kube::values("secrets", &["data", "crt.pem"])
        .namespace(NAMESPACE)
        .name(ISSUER)
}

pub(super) fn status(site: &Site<'_>, view: &View<'_>) -> Report {
    let state = State::of(view);

    let mut problems = match state.not_ready {
        Some(names) => names
            .iter()
            .map(|it| Code::Addon.problem(format!("{it} has pods that are not ready")))
            .chain(state.missing.iter().map(|it| {
                Code::Addon
                    .problem(format!("{it} is missing"))
                    .with_remedy(&view.target, Remedy::Apply)
            }))
            .chain(health::or_unchecked(proxies::problems(site, view)))
            .collect(),
        None => vec![Code::ApiUnavailable.problem("state unknown: no API server responds")],
    };

    let end = state.issuer_end;
    let issuer_days = end.map(|end| (end - view.known.now) / 86_400);
    if issuer_days.is_some_and(|days| days < health::SOON_DAYS) {
        problems.push(
            Code::CertificateExpiry
                .problem("the issuer certificate expires soon")
                .with_remedy(&view.target, Remedy::Apply),
        );
    }
    Report {
        version: view
            .stack
            .versions
            .get("linkerd")
            .cloned()
            .unwrap_or_default(),
        problems,

        issuer_days,
    }
}
