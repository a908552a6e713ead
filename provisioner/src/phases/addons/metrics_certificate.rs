//! The certificate of metrics-server. It is self-signed, pinned in the APIService and does not expire, so it needs no renewal.

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::host::site::Site;
use crate::model::kube;
use crate::model::render::addons::metrics_server::{NAME, NAMESPACE};

/// Fills in the cluster's certificate, or a new one if it has none.
pub(super) fn fill(site: &Site<'_>, objects: &mut [Value]) -> Result<()> {
    let data = if let Some(secret) = site.kube().get(
        &kube::objects::<Value>("secrets")
            .namespace(NAMESPACE)
            .name(NAME),
    )? {
        secret["data"].clone()
    } else {
        let pair = rcgen::generate_simple_self_signed([format!("{NAME}.{NAMESPACE}.svc")])?;
        json!({"tls.crt": STANDARD.encode(pair.cert.pem()), "tls.key": STANDARD.encode(pair.signing_key.serialize_pem())})
    };
    for object in objects {
        match object["kind"].as_str() {
            Some("Secret") => object["data"] = data.clone(),
            Some("APIService") => object["spec"]["caBundle"] = data["tls.crt"].clone(),
            // Running pods would take minutes to notice a new one.
            Some("Deployment") => {
                object["spec"]["template"]["metadata"]["annotations"]["gatehouse/certificate"] =
                    agent::sha256::of(data["tls.crt"].to_string()).into()
            }
            _ => {}
        }
    }
    Ok(())
}
