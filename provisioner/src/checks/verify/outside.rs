//! Checks through the router, as a tenant and its visitors use the cluster.

use anyhow::{Context as _, Result, bail, ensure};
use reqwest::StatusCode;

use super::fixture::{Fixture, INGRESSES};
use super::image::BINARY;
use super::objects::{MESH_CLIENT, MESH_SERVER, PROBE};
use super::router::{Response, Router};
use crate::model::render::registrar::api_name;
use crate::model::target::Remedy;

/// Larger than the controllers' default limit of 1 MiB.
const UPLOAD_MIB: usize = 8;
/// Larger than NGINX's default buffers for request and response headers.
const HEADER_BYTES: usize = 10_000;
/// An address that no client has (RFC 5737).
const FORGED: &str = "203.0.113.77";

/// The header in which Linkerd's proxy names a client that used mutual TLS.
const CLIENT_ID: &str = "l5d-client-id: ";

/// `kubectl exec`, on each worker.
pub(super) fn exec(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    let (api, bearer) = (
        api_name(fixture.site.spec),
        format!("Bearer {}", fixture.token()?),
    );
    let headers = [
        ("authorization", &*bearer),
        ("sec-websocket-protocol", "v4.channel.k8s.io"),
    ];
    let word = format!("echoed-{}", fixture.id);
    for pod in &fixture.pods {
        let command = format!("stdout=true&command={BINARY}&command=echo&command={word}");
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}/exec?{command}",
            fixture.namespace, pod.name
        );
        let response = router.websocket(&api, &path, &headers, &[], &word)?;
        if response.status != StatusCode::SWITCHING_PROTOCOLS || !response.body.contains(&word) {
            bail!(api_cause(&api, pod.worker, &response));
        }
    }
    Ok(format!("through {api}"))
}

/// `kubectl logs`, on each worker.
pub(super) fn logs(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    let (api, bearer) = (
        api_name(fixture.site.spec),
        format!("Bearer {}", fixture.token()?),
    );
    for pod in &fixture.pods {
        let path = format!(
            "/api/v1/namespaces/{}/pods/{}/log",
            fixture.namespace, pod.name
        );
        let response = router.request(&api, &path, &[("authorization", &bearer)], Vec::new())?;
        if response.status != StatusCode::OK || !response.body.contains("listening") {
            bail!(api_cause(&api, pod.worker, &response));
        }
    }
    Ok(format!("through {api}"))
}

fn api_cause(api: &str, worker: &str, response: &Response) -> String {
    let status = response.status;
    match status.as_u16() {
        404 | 421 | 502..=504 if !response.body.contains(r#""kind":"Status""#) => {
            format!(
                "{status}: the router has no working route to {api}; check the masters' gatehouse-registrar, or the route files"
            )
        }
        _ => format!(
            "{status} for a pod on {worker}; check that masters reach its TCP port 10250: {}",
            response.body
        ),
    }
}

/// A plain Ingress passes large headers both ways, and tells the application how the client came.
pub(super) fn ingress(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    let [host, ..] = fixture.hosts();
    let received = get(fixture, router, &host, "/")?;
    let port = router.port().to_string();
    let mut fields = vec![("x-forwarded-proto", "https")];
    if fixture.site.spec.edge.apps.passthrough {
        let forged = router.request(&host, "/", &[("x-forwarded-for", FORGED)], Vec::new())?;
        let is_believed =
            |line: &str| line.starts_with("x-forwarded-for: ") && line.contains(FORGED);
        ensure!(
            !forged.body.lines().any(is_believed),
            "the ingress controller passes on a client's X-Forwarded-For: check `ingress_config`"
        );
    } else {
        fields.push(("x-forwarded-port", &port));
    }
    for (name, expected) in fields {
        let found = received
            .lines()
            .find_map(|it| it.strip_prefix(name)?.strip_prefix(": "));
        let found = found.unwrap_or("missing");
        ensure!(
            found == expected,
            "{name} is {found}, not {expected}: the ingress controller overwrites the router's header"
        );
    }
    let large = "x".repeat(HEADER_BYTES);
    let status = router
        .request(&host, "/", &[("x-echo", &large)], Vec::new())?
        .status;
    ensure!(
        status == StatusCode::OK,
        "{status} for a header of 10 kB: the ingress controller's header buffers are too small"
    );
    Ok("forwarded headers, and headers of 10 kB".to_owned())
}

/// A WebSocket carries a frame both ways.
pub(super) fn websocket(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    let [host, ..] = fixture.hosts();
    get(fixture, router, &host, "/")?;
    // A text frame with a mask of zeros (RFC 6455, section 5.2).
    let response = router.websocket(&host, "/", &[], b"\x81\x84\0\0\0\0ping", "ping")?;
    let status = response.status;
    ensure!(
        status == StatusCode::SWITCHING_PROTOCOLS,
        "{status} instead of an upgrade: the ingress controller drops the Upgrade header"
    );
    ensure!(
        response.body.contains("ping"),
        "the WebSocket was closed before the first frame came back"
    );
    Ok("a frame in each direction".to_owned())
}

/// A large request body arrives whole.
pub(super) fn upload(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    let [host, ..] = fixture.hosts();
    get(fixture, router, &host, "/")?;
    let size = UPLOAD_MIB << 20;
    let limit = "check the body size limit in `ingress_config`";
    let Response { status, body } = router
        .request(&host, "/", &[], vec![0; size])
        .context(limit)?;
    ensure!(
        body.ends_with(&format!("received: {size}\n")),
        "{status} for an upload of {UPLOAD_MIB} MiB: {limit}"
    );
    Ok(format!("{UPLOAD_MIB} MiB"))
}

/// An Ingress with `tls:` serves, and does not redirect to itself.
pub(super) fn tls(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    let [_, host, _] = fixture.hosts();
    get(fixture, router, &host, "/")?;
    Ok("served without a redirect".to_owned())
}

/// A gRPC call streams in both directions at once, and ends with its trailers.
pub(super) fn grpc(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    fixture.require(INGRESSES)?;
    let [.., host] = fixture.hosts();
    let advice = format!(
        "gRPC needs HTTP/2 to the ingress: upgrade the routers, and {}",
        fixture.site.advise(Remedy::Apply)
    );
    let Response { status, body } = router.grpc(&host).context(advice.clone())?;
    ensure!(
        body == "0",
        "{status} from {host}, without grpc-status 0; {advice}"
    );
    Ok("a bidirectional stream with trailers".to_owned())
}

/// A meshed pod sees the identity of another meshed pod, and that of the ingress controller.
pub(super) fn mesh(fixture: &Fixture<'_>, router: &Router) -> Result<String> {
    fixture.require(MESH_SERVER)?;
    fixture.require(MESH_CLIENT)?;
    let received = fixture.exec(MESH_CLIENT, &["get", MESH_SERVER]);
    let received = received.context("one meshed pod cannot reach another: run `linkerd check`")?;
    let identity = format!(
        "{CLIENT_ID}{PROBE}.{}.serviceaccount.identity.",
        fixture.namespace
    );
    ensure!(
        received.contains(&identity),
        "a request between meshed pods has no client identity, so it is not encrypted: run `linkerd check`"
    );
    if fixture.stack.ingress.is_empty() {
        return Ok("mutual TLS between pods".to_owned());
    }
    let [host, ..] = fixture.hosts();
    let received = get(fixture, router, &host, &format!("/{MESH_SERVER}/"))?;
    ensure!(
        received.contains(CLIENT_ID),
        "the ingress controller is outside the mesh, so its requests are not encrypted: restart its pods"
    );
    Ok("mutual TLS between pods, and from the ingress".to_owned())
}

/// The request as the application received it, or the likely reason why it did not.
fn get(fixture: &Fixture<'_>, router: &Router, host: &str, path: &str) -> Result<String> {
    fixture.require(INGRESSES)?;
    let Response { status, body } = router.request(host, path, &[], Vec::new())?;
    let cause = match status.as_u16() {
        200 if body.contains("received: ") => return Ok(body),
        300..400 => {
            "the ingress controller redirects to HTTPS, which the router has already terminated; check `ssl-redirect`"
        }
        404 => {
            "the router has no route for the name, or the controller ignores the Ingress; check the workers' gatehouse-registrar and the default IngressClass"
        }
        502..=504 => {
            "no worker announces the name, the router does not reach the ingress controller, or the controller does not reach the pod"
        }
        _ => "check the ingress controller's log",
    };
    bail!("{status} from {host}: {cause}")
}
