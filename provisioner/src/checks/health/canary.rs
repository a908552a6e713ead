//! Whether F5's controller serves an Ingress, and serves it on the routers' port only to routers.
//!
//! Readiness probes and the routers' health checks end at servers that the patched template does not render. The canary Ingress
//! is rendered like a tenant's, so a request for it shows what a new release of the controller does with that template.

use std::net::SocketAddr;
use std::time::Duration;

use agent::protocol::{Answer, Request};
use anyhow::{Result, bail};
use config::cluster::IngressController;

use crate::host::site::Site;
use crate::model::plan::{ClusterPart, View};
use crate::model::render::ingress::canary::{self, HOST, PATH};
use crate::model::render::ingress::mutual_tls::PORT;
use crate::model::render::ingress::{LABEL, NAME, name};
use crate::model::render::ingress_certificate::SERVER_NAME;
use crate::model::{kube, untrusted};
use crate::phases::addons;

/// How long kube-proxy and the controller may take to learn of a pod that has just become ready.
const GRACE: Duration = Duration::from_secs(10);
/// All pods have the same configuration. More than one is tried, because a worker may just have died.
const MAX_PODS: usize = 3;

/// One message for each fault. A controller without a ready pod is reported as an add-on.
///
/// # Errors
/// The controller's pods cannot be listed.
pub(crate) fn problems(
    site: &Site<'_>,
    view: &View<'_>,
    cluster: &ClusterPart,
) -> Result<Vec<String>> {
    let is_due = view.stack.ingress == [IngressController::F5]
        && canary::is_wanted(view.stack)
        && addons::is_ingress_current(view);
    let Some(master) = view.cluster.api_master.as_deref().filter(|_| is_due) else {
        return Ok(Vec::new());
    };
    let stage = cluster.mutual_tls.recorded.unwrap_or_default();
    let controller = name(IngressController::F5);
    let wait = site.poll(master, "the canary Ingress to respond", GRACE);
    wait.remaining(|| {
        let mut failure = None;
        for pod in ready_pods(site, view)? {
            match status(site, master, pod, None) {
                Ok(code) if is_served(code) => {}
                Ok(code) => {
                    failure = Some(format!("status {code}"));
                    continue;
                }
                Err(error) => {
                    failure = Some(untrusted::line(&format!("{error:#}")));
                    continue;
                }
            }
            let routers_port = SocketAddr::new(pod.ip(), PORT);
            let is_open = stage.is_announced()
                && status(site, master, routers_port, Some(SERVER_NAME)).is_ok_and(|it| it < 400);
            return Ok(Vec::from_iter(is_open.then(|| {
                format!("{controller} admits a client that is no router on port {PORT}: {ADVICE}")
            })));
        }
        Ok(Vec::from_iter(failure.map(|failure| {
            format!(
                "{controller} fails a request for the Ingress {NAME}/canary ({failure}): {ADVICE}"
            )
        })))
    })
}

const ADVICE: &str =
    "undo any change to its ConfigMaps, or use a bundle with another version of it";

/// The operator's snippets may redirect or refuse every request, but only a missing or broken server gives 404 or 5xx.
fn is_served(status: u16) -> bool {
    status != 404 && status < 500
}

/// The HTTP addresses of the first ready pods on workers that are up.
fn ready_pods(site: &Site<'_>, view: &View<'_>) -> Result<Vec<SocketAddr>> {
    let selector = format!("{LABEL}={}", name(IngressController::F5));
    let pods = kube::pods().namespace(NAME).label(&selector);
    let pods = site.kube().list(&pods)?;
    let is_up = |node: &str| view.workers().any(|it| it.host.name == node);
    let ready = pods
        .iter()
        .filter(|it| it.is_ready && !it.is_terminating && is_up(&it.node));
    let addresses = ready.filter_map(|it| Some(SocketAddr::new(it.address?, it.http_port?)));
    Ok(addresses.take(MAX_PODS).collect())
}

fn status(
    site: &Site<'_>,
    master: &str,
    pod: SocketAddr,
    server_name: Option<&str>,
) -> Result<u16> {
    let scheme = server_name.map_or("http", |_| "https");
    let request = Request::Ask {
        url: format!("{scheme}://{pod}{PATH}"),
        host: HOST.to_owned(),
        server_name: server_name.map(str::to_owned),
    };
    match site.call(master, request)? {
        Answer::Text(text) => Ok(text.split(' ').next().unwrap_or_default().parse()?),
        other => bail!("the agent answered {other:?}"),
    }
}
