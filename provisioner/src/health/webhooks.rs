//! The tenant's admission webhooks that reject requests because nothing serves them.

use anyhow::Result;

use crate::site::Site;

/// One message for each such webhook.
///
/// # Errors
/// If webhooks or endpoints cannot be listed.
pub(crate) fn problems(site: &Site<'_>, master: &str) -> Result<Vec<String>> {
    const KINDS: &str = "validatingwebhookconfigurations,mutatingwebhookconfigurations";
    const WEBHOOKS: &str = r#"-o=jsonpath={range .items[*].webhooks[*]}{.name} {.failurePolicy} {.clientConfig.service.namespace}/{.clientConfig.service.name}{"\n"}{end}"#;
    const ENDPOINTS: &str = r#"-o=jsonpath={range .items[*]}{.metadata.namespace}/{.metadata.labels.kubernetes\.io/service-name} {.endpoints[*].conditions.ready}{"\n"}{end}"#;
    let webhooks = super::get(site, master, &[KINDS, WEBHOOKS])?;
    if webhooks.trim().is_empty() {
        return Ok(Vec::new());
    }
    Ok(unserved(
        &webhooks,
        &super::get(site, master, &["endpointslices", "-A", ENDPOINTS])?,
    ))
}

fn unserved(webhooks: &str, endpoints: &str) -> Vec<String> {
    let slices = endpoints.lines().filter_map(|it| it.split_once(' '));
    let served = Vec::from_iter(slices.filter(|it| it.1.contains("true")).map(|it| it.0));
    let problem = |line: &str| {
        let (name, service) = line.split_once(" Fail ")?;
        // A URL has no Service, and Linkerd is the platform's.
        (service != "/" && !service.starts_with("linkerd/") && !served.contains(&service)).then(
            || format!("{name} rejects requests, because its Service {service} has no ready pod"),
        )
    };
    webhooks.lines().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_webhook_that_fails_closed_needs_a_ready_pod() {
        let webhooks = "up Fail a/up\ndown Fail a/down\ngone Fail a/gone\nlax Ignore a/down\nurl Fail /\nmesh Fail linkerd/x\n";
        let problems = super::unserved(webhooks, "a/up false true\na/down false\n");
        let names = problems.iter().filter_map(|it| it.split(' ').next());
        assert_eq!(Vec::from_iter(names), ["down", "gone"]);
    }
}
