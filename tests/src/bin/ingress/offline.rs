//! `ingress print-f5 FLAG...` prints NGINX's configuration without a cluster, for `./x bench path`.

use std::io::{self, Write as _};
use std::sync::Arc;

use anyhow::{Context, Result};
use harness::cluster::watch::Objects;
use serde_json::Value;

use crate::configuration::{self, Cluster};
use crate::flags::Flags;

/// Takes the flags of F5's controller, and reads the cluster's objects from standard input as a JSON array.
pub(crate) fn print_f5(arguments: impl Iterator<Item = String>) -> Result<()> {
    let flags = Flags::parse("-", arguments)?;
    let template = std::fs::read_to_string(&flags.template).context("read the template")?;
    let objects: Vec<Value> = serde_json::from_reader(io::stdin()).context("read the objects")?;
    let of_kind = |kind: &str| {
        let objects = objects.iter().filter(|it| it["kind"] == kind);
        Arc::new(Objects::from_iter(objects.map(|it| (key(it), it.clone()))))
    };
    let cluster = Cluster {
        ingresses: of_kind("Ingress"),
        services: of_kind("Service"),
        endpoints: of_kind("Endpoints"),
        configs: of_kind("ConfigMap"),
        secrets: of_kind("Secret"),
    };
    let text = configuration::write(&flags, Some(&template), &cluster);
    Ok(io::stdout().write_all(text.as_bytes())?)
}

fn key(object: &Value) -> (String, String) {
    let field = |name: &str| object["metadata"][name].as_str().unwrap_or_default();
    (field("namespace").to_owned(), field("name").to_owned())
}
