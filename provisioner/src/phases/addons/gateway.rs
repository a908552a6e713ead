//! The Gateway API's CRDs, which the gateway add-on needs before its objects and never deletes.

use std::time::Duration;

use agent::layout;
use anyhow::Result;
use serde_json::Value;

use crate::host::site::Site;
use crate::model::kube::{self, Summary};
use crate::model::render::addons::gateway::{DEFINITIONS, GATEWAY, GROUP, NAMESPACE};
use crate::model::stack::numbers;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Installs the bundle's CRDs, unless the tenant has newer or experimental ones, whose routes might lose fields.
pub(super) fn install_definitions(site: &Site<'_>) -> Result<()> {
    let ours = site
        .bundle
        .and_then(|it| numbers(&it.item(DEFINITIONS)?.version));
    let is_newer = definitions(site, "bundle-version")?
        .iter()
        .any(|it| numbers(&it.value) > ours);
    let is_experimental = definitions(site, "channel")?
        .iter()
        .any(|it| it.value == "experimental");
    if !is_newer && !is_experimental {
        site.kube()
            .apply_server_side(&layout::program(DEFINITIONS), "")?;
    }
    let kinds = kube::names(&format!("gatewayclasses.{GROUP},gateways.{GROUP}"));
    site.poll(&site.spec.name, "the Gateway API's CRDs", TIMEOUT)
        .retry(|| site.kube().list(&kinds))?
        .map(drop)
}

pub(super) fn has_definitions(site: &Site<'_>) -> Result<bool> {
    let all = definitions(site, "channel")?;
    Ok(["gatewayclasses.", "gateways."]
        .iter()
        .all(|kind| all.iter().any(|it| it.name.starts_with(kind))))
}

pub(super) fn wait_until_programmed(site: &Site<'_>) -> Result<()> {
    let selection = kube::objects::<Value>(&format!("gateways.{GROUP}"))
        .namespace(NAMESPACE)
        .name(GATEWAY);
    site.poll(&site.spec.name, "the Gateway", TIMEOUT)
        .require(|| {
            let gateway = site.kube().get(&selection)?.unwrap_or_default();
            let mut conditions = gateway["status"]["conditions"]
                .as_array()
                .into_iter()
                .flatten();
            let is_programmed =
                conditions.any(|it| it["type"] == "Programmed" && it["status"] == "True");
            Ok(Vec::from_iter((!is_programmed).then(|| {
                format!("it is not programmed: see the log of Traefik in {NAMESPACE}")
            })))
        })
}

/// The cluster's CRDs of the Gateway API, each with one of its annotations.
fn definitions(site: &Site<'_>, annotation: &str) -> Result<Vec<Summary>> {
    let path = ["metadata", "annotations", &format!("{GROUP}/{annotation}")];
    let mut all = site.kube().list(&kube::values(
        "customresourcedefinitions.apiextensions.k8s.io",
        &path,
    ))?;
    all.retain(|it| it.name.ends_with(GROUP));
    Ok(all)
}
