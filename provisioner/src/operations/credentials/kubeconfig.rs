//! The text of a kubeconfig that reaches a cluster's API through the router.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use certificates::pem;
use config::cluster::ClusterSpec;

use super::Access;

/// The certificates of a PEM text. `name` is the source that errors name.
pub(crate) fn router_ca(text: &[u8], name: &str) -> Result<String> {
    // Whoever gets the kubeconfig would get the key as well.
    if String::from_utf8_lossy(text).contains("PRIVATE KEY-----") {
        bail!("{name} contains a private key: pass a file with only the certificate");
    }
    Ok(pem::authorities(text)
        .with_context(|| name.to_owned())?
        .to_pem())
}

/// The file's text: YAML with every value in quotes, which YAML reads as JSON does.
pub(super) fn text(
    cluster: &ClusterSpec,
    ca: Option<&str>,
    access: &Access,
    token: &str,
) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let server = format!("https://api-{}.{}", cluster.name, cluster.dns.zone);
    let (name, user) = (
        quoted(&cluster.name),
        quoted(&format!("{}-{}", cluster.name, access.name)),
    );
    let mut text = format!(
        "apiVersion: v1\n\
         kind: Config\n\
         clusters:\n\
         - name: {name}\n  \
           cluster:\n    \
             server: {}\n",
        quoted(&server)
    );
    if let Some(ca) = ca {
        let _ = writeln!(
            text,
            "    certificate-authority-data: {}",
            quoted(&STANDARD.encode(ca))
        );
    }
    let _ = write!(
        text,
        "users:\n\
         - name: {user}\n  \
           user:\n    \
             token: {}\n\
         contexts:\n\
         - name: {name}\n  \
           context:\n    \
             cluster: {name}\n    \
             user: {user}\n",
        quoted(token)
    );
    if let Some(namespace) = &access.namespace {
        let _ = writeln!(text, "    namespace: {}", quoted(namespace));
    }
    text + "current-context: " + &name + "\n"
}
