//! `ingress_config:` in `cluster.yaml`: the operator's keys for the ingress controllers' ConfigMaps.

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::reader::kinds::{Named, Scalar, named};
use crate::reader::{Fields, Mapping};

/// Keys and values for each controller's ConfigMap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressConfig {
    /// For F5's NGINX Ingress Controller.
    pub f5: Vec<(String, String)>,
    /// For ingress-nginx.
    pub ingress_nginx: Vec<(String, String)>,
}

impl Mapping for IngressConfig {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let f5 = f.defaulted(
            "f5",
            "ConfigMap keys of F5's controller. They override Gatehouse's; snippets and trusted proxy ranges are appended to them.",
            keys(),
            json!({}),
        );
        let ingress_nginx = f.defaulted(
            "ingress-nginx",
            "ConfigMap keys of ingress-nginx. They override Gatehouse's; snippets and trusted proxy ranges are appended to them.",
            keys(),
            json!({}),
        );
        Some(Self {
            f5: f5?,
            ingress_nginx: ingress_nginx?,
        })
    }
}

fn keys() -> Named<Scalar> {
    named("^[A-Za-z0-9][A-Za-z0-9._-]{0,252}$", check_key, Scalar)
}

fn check_key(key: &str) -> Result<(), InvalidValue> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let starts_well = key.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && key.len() <= 253 && key.chars().all(allowed) {
        return Ok(());
    }
    let message = format!("{} is not a ConfigMap key", quoted(key));
    Err(InvalidValue::new(message).help("use a key such as `keepalive`, not an annotation"))
}
