//! A GET that must be answered with 200 to 399.

use std::time::Duration;

use daemon::error::with_causes;
use daemon::probe;
use http::Uri;
use registry_client::named::connect;
use tokio_rustls::TlsConnector;

use super::CheckError;
use crate::tls::{ClientConfigs, Trust};

const USER_AGENT: &str = "gatehouse-registrar";

/// Asks for a URL.
///
/// With https any certificate will do, as with the kubelet's probes: the question is whether this
/// host's own server answers, it is asked by an address that its certificate need not name, and
/// nothing secret is sent. Routers verify endpoints by `tls` of the route, on every connection.
pub(super) async fn get(url: &str, within: Duration) -> Result<(), CheckError> {
    let odd = |reason: &str| CheckError::Http(format!("{url}: {reason}"));
    let without_fragment = url.split('#').next().unwrap_or(url);
    let uri: Uri = without_fragment
        .parse()
        .map_err(|_| odd("is not a valid URL"))?;
    let authority = uri.authority().ok_or_else(|| odd("has no host"))?;
    let host = authority.host();
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    let tls = uri.scheme_str() == Some("https");
    let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let tcp = connect(host, port, within)
        .await
        .map_err(CheckError::Http)?;
    let result = if tls {
        let tls = ClientConfigs::new()
            .for_upstream(host, Trust::InsecureAcceptAny)
            .map_err(|error| odd(&error.to_string()))?;
        let stream = TlsConnector::from(tls.http1)
            .connect(tls.server_name, tcp)
            .await
            .map_err(|error| odd(&format!("TLS failed: {error}")))?;
        probe::http1(stream, authority.as_str(), path, USER_AGENT).await
    } else {
        probe::http1(tcp, authority.as_str(), path, USER_AGENT).await
    };
    result.map_err(|error| match error {
        probe::Error::Request(error) => odd(&error.to_string()),
        probe::Error::Http(error) => odd(&with_causes(&error)),
        probe::Error::Status(status) => CheckError::Status(status),
    })
}
