//! Login with OpenID Connect: the API server's settings, and its [relay](agent::oidc).

use agent::component::{Authority, Certificate, Component, Shared};
use agent::oidc::{CONFIG, Provider, UNIT};
use config::cluster::Oidc;
use config::net::IpRange;
use serde_json::{Value, json};

use super::unit::{self, CommandLine};
use super::{Context, client, empty, item, shared, text, unit_file};

/// Keeps the provider from naming `system:masters` or another built-in identity.
const PREFIX: &str = "oidc:";
const STEM: &str = "/etc/kubernetes/pki/oidc-relay";
const NAME: &str = "oidc-relay";

pub(super) fn authentication(oidc: &Oidc, minor: u16) -> Value {
    // With `claim` instead of an expression, the API server would fetch distributed claims from any URL in a token.
    let name = json!(oidc.groups_claim);
    let claim = format!("dyn(claims[?{name}].orValue([]))");
    let groups = format!(
        "{claim} == null ? [] : (type({claim}) == string ? [{claim}] : {claim}).map(it, '{PREFIX}' + string(it))"
    );
    json!({
        "apiVersion": if minor < 34 { "apiserver.config.k8s.io/v1beta1" } else { "apiserver.config.k8s.io/v1" },
        "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": {"url": oidc.issuer, "discoveryURL": agent::oidc::url(), "audiences": [oidc.client_id]},
            "claimMappings": {"username": {"claim": oidc.username_claim, "prefix": PREFIX}, "groups": {"expression": groups}},
        }],
    })
}

pub(super) fn relay(context: &Context<'_>) -> Component {
    let spec = context.spec;
    let provider = spec.oidc.as_ref().map(|oidc| Provider {
        issuer: oidc.issuer.clone(),
        ca: oidc.ca.clone(),
        allow: spec.firewall.pods.allow.clone(),
        deny: spec
            .masters
            .iter()
            .map(|it| IpRange::single(it.address))
            .chain(spec.firewall.pods.deny.clone())
            .collect(),
        // A range may hold more than routers.
        routers: spec
            .routers
            .iter()
            .flat_map(|it| it.addresses.clone())
            .filter(|it| it.address().is_some())
            .collect(),
    });
    let command = CommandLine::new(context.stack, context.stack.agent()).word(NAME);
    let own = [
        "Type=notify",
        "DynamicUser=yes",
        "MemoryMax=128M",
        &format!("LoadCredential=tls.crt:{STEM}.crt"),
        &format!("LoadCredential=tls.key:{STEM}.key"),
        super::OUTLIVES_PODS,
    ];
    Component {
        files: vec![
            item(context.stack.agent()),
            shared(Shared::AuthorityCertificate(Authority::Cluster)),
            text(CONFIG, format!("{:#}\n", json!(provider))),
            unit_file(
                UNIT,
                unit::service(
                    "Relay for the OIDC provider's keys",
                    "",
                    &command,
                    &[&own, unit::CONFINED],
                ),
            ),
        ],
        certificates: vec![Certificate {
            names: vec!["127.0.0.1".to_owned()],
            server: true,
            client: false,
            ..client(STEM, Authority::Cluster, NAME, None)
        }],
        unit: Some(UNIT),
        ready: Some(unit::active(UNIT)),
        ..empty(NAME)
    }
}
