//! A GET that must be answered with 200 to 399.

use std::sync::Arc;
use std::time::Duration;

use certificates::trust::insecure_verifier;
use daemon::error::with_causes;
use daemon::probe;
use http::Uri;
use registry_client::named::connect;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::CheckError;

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
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("the default provider supports TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(insecure_verifier(&provider))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".into()];
        let name = ServerName::try_from(host.to_owned()).map_err(|_| odd("has an invalid host"))?;
        let stream = TlsConnector::from(Arc::new(config))
            .connect(name, tcp)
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
