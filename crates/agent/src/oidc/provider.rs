//! Requests to the provider: only over HTTPS, only to permitted addresses, and without redirects.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use certificates::{pem, trust};
use config::net::IpRange;
use daemon::probe::read_http1;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::{Response, StatusCode, Uri};
use registry_client::named::{first_that_answers, look_up};
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_BODY_BYTES: usize = 1 << 20;
const HTTPS: u16 = 443;
/// IANA's IPv4 ranges that are not globally reachable (RFC 6890), multicast, and Azure's host address.
const NOT_PUBLIC: [&str; 14] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "168.63.129.16",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.0.2.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "198.51.100.0/24",
    "203.0.113.0/24",
    "224.0.0.0/3",
];

/// A tenant's OIDC provider, and where it may be.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Provider {
    /// Its URL.
    pub issuer: String,
    /// Its CAs in PEM; the system's when absent.
    pub ca: Option<String>,
    /// Permitted, even if private or denied.
    pub allow: Vec<IpRange>,
    /// Forbidden, even if public.
    pub deny: Vec<IpRange>,
    /// Permitted on port 443 only, for a provider that runs in a cluster.
    pub routers: Vec<IpRange>,
}

impl Provider {
    /// Its JSON Web Key Set.
    pub(super) async fn keys(&self) -> Result<String> {
        let url = format!(
            "{}/.well-known/openid-configuration",
            self.issuer.trim_end_matches('/')
        );
        let discovery = self.get(&url).await?;
        ensure!(
            discovery["issuer"] == self.issuer,
            "the provider's issuer is {}: set `issuer` to exactly that",
            discovery["issuer"]
        );
        let url = discovery["jwks_uri"]
            .as_str()
            .with_context(|| format!("{url} has no jwks_uri"))?;
        let keys = self.get(url).await?;
        ensure!(keys["keys"][0].is_object(), "{url} has no keys");
        Ok(keys.to_string())
    }

    async fn get(&self, url: &str) -> Result<Value> {
        timeout(TIMEOUT, self.request(url))
            .await
            .ok()
            .context("timed out")
            .flatten()
            .with_context(|| url.to_owned())
    }

    /// It connects to the addresses that it has checked, so a second DNS response cannot change them.
    async fn request(&self, url: &str) -> Result<Value> {
        let uri: Uri = url.parse()?;
        let authority = uri
            .authority()
            .filter(|_| uri.scheme_str() == Some("https"))
            .context("not an https:// URL")?;
        // One message for both failures, which would otherwise reveal the platform's internal names.
        let mut addresses = look_up(authority.host(), authority.port_u16().unwrap_or(HTTPS))
            .await
            .unwrap_or_default();
        addresses.retain(|it| self.permits(*it));
        ensure!(
            !addresses.is_empty(),
            "the host has no public IPv4 address; the operator can admit a private one in `firewall.pods.allow`"
        );
        let stream = first_that_answers(&addresses, TIMEOUT)
            .await
            .map_err(anyhow::Error::msg)?;
        let stream = TlsConnector::from(Arc::new(self.tls()?))
            .connect(authority.host().to_owned().try_into()?, stream)
            .await?;
        read_http1(
            stream,
            authority.as_str(),
            uri.path_and_query().map_or("/", |it| it.as_str()),
            "gatehouse",
            json,
        )
        .await?
    }

    fn permits(&self, target: SocketAddr) -> bool {
        let is_in = |ranges: &[IpRange]| ranges.iter().any(|it| it.contains(target.ip()));
        let private = NOT_PUBLIC.map(|it| IpRange::parse(it).expect("a valid range"));
        let is_reachable = match is_in(&self.routers) {
            true => target.port() == HTTPS,
            false => !is_in(&private) && !is_in(&self.deny),
        };
        // An IPv6 address does not show whether it is internal.
        target.is_ipv4() && (is_reachable || is_in(&self.allow))
    }

    fn tls(&self) -> Result<ClientConfig> {
        let crypto = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder =
            ClientConfig::builder_with_provider(crypto).with_safe_default_protocol_versions()?;
        let Some(ca) = &self.ca else {
            return Ok(builder
                .with_root_certificates(pem::system_authorities()?)
                .with_no_client_auth());
        };
        let verifier = trust::verifier(
            &pem::authorities(ca.as_bytes()).context("`ca`")?,
            builder.crypto_provider(),
        )
        .map_err(anyhow::Error::msg)?;
        Ok(builder
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth())
    }
}

async fn json(response: Response<Incoming>) -> Result<Value> {
    ensure!(
        response.status() == StatusCode::OK,
        "status {}",
        response.status()
    );
    let body = Limited::new(response.into_body(), MAX_BODY_BYTES)
        .collect()
        .await
        .map_err(|it| anyhow!(it))?;
    serde_json::from_slice(&body.to_bytes())
        .ok()
        .context("the response is not JSON")
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;
    use crate::host::get::block_on;

    #[test]
    fn only_public_and_listed_addresses_are_permitted() {
        let [allow, deny, routers] =
            ["10.1.0.0/16", "11.0.0.0/8", "12.0.0.1"].map(|it| vec![IpRange::parse(it).unwrap()]);
        let provider = Provider {
            allow,
            deny,
            routers,
            ..Provider::default()
        };
        for target in ["13.0.0.1:8443", "10.1.2.3:443", "12.0.0.1:443"] {
            assert!(provider.permits(target.parse().unwrap()), "{target}");
        }
        for target in [
            "10.2.0.1:443",
            "11.0.0.1:443",
            "12.0.0.1:8444",
            "169.254.0.1:443",
            "0.0.0.0:443",
            "[::ffff:10.2.0.1]:443",
            "[64:ff9b::a02:1]:443",
        ] {
            assert!(!provider.permits(target.parse().unwrap()), "{target}");
        }
    }

    #[test]
    fn no_spelling_of_an_internal_host_is_contacted() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        server.set_nonblocking(true).unwrap();
        for host in [
            "localhost",
            "127.0.0.1",
            "2130706433",
            "0x7f.1",
            "example.org@127.0.0.1",
        ] {
            let url = format!("https://{host}:{}/", server.local_addr().unwrap().port());
            let error = block_on(Provider::default().get(&url)).unwrap_err();
            assert!(
                format!("{error:#}").contains("no public IPv4 address"),
                "{error:#}"
            );
        }
        assert!(server.accept().is_err());
    }
}
