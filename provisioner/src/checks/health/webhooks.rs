//! The tenant's admission webhooks that reject requests because nothing serves them.

use anyhow::Result;

use crate::host::site::Site;
use crate::model::kube::{self, WebhookConfiguration};

/// One message for each such webhook.
///
/// # Errors
/// If webhooks or endpoints cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str) -> Result<Vec<String>> {
    const KINDS: &str = "validatingwebhookconfigurations.admissionregistration.k8s.io,mutatingwebhookconfigurations.admissionregistration.k8s.io";
    let api = site.kube().on(master);
    let configurations = api.list(&kube::objects(KINDS))?;
    if configurations.is_empty() {
        return Ok(Vec::new());
    }
    Ok(unserved(
        &configurations,
        &api.list(&kube::ready_services())?,
    ))
}

fn unserved(configurations: &[WebhookConfiguration], served: &[String]) -> Vec<String> {
    let webhooks = configurations.iter().flat_map(|it| &it.webhooks);
    let problems = webhooks
        .filter(|it| it.failure_policy == "Fail")
        .filter_map(|webhook| {
            // A URL has no Service, and Linkerd is the platform's.
            let service = webhook
                .client_config
                .service
                .as_ref()
                .filter(|it| it.namespace != "linkerd")?;
            let (name, service) = (&webhook.name, service.full_name());
            (!served.contains(&service)).then(|| {
                format!("{name} rejects requests, because its Service {service} has no ready pod")
            })
        });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn a_webhook_that_fails_closed_needs_a_ready_pod() {
        let webhooks = [
            ("up", "Fail", Some("a")),
            ("down", "Fail", Some("a")),
            ("lax", "Ignore", Some("a")),
            ("url", "Fail", None),
            ("mesh", "Fail", Some("linkerd")),
        ]
        .map(|(name, policy, namespace)| {
            let service = namespace.map(|it| json!({"namespace": it, "name": name}));
            json!({"name": name, "failurePolicy": policy, "clientConfig": {"service": service}})
        });
        let configuration = serde_json::from_value(json!({"webhooks": webhooks})).unwrap();
        let problems = super::unserved(&[configuration], &["a/up".to_owned()]);
        let names = problems.iter().filter_map(|it| it.split(' ').next());
        assert_eq!(Vec::from_iter(names), ["down"]);
    }
}
