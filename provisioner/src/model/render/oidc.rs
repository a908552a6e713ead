//! Login with OpenID Connect and with the broker's tokens: the API server's settings, and its [relay](agent::oidc).

use agent::component::{Authority, Certificate, Component, Shared};
use agent::oidc::{BROKER_KEYS, CONFIG, Provider, UNIT};
use agent::sha256;
use config::cluster::{BrokerLogin, ClusterSpec, Oidc, broker_login};
use config::net::IpRange;
use serde_json::{Value, json};

use super::unit::{self, CommandLine};
use super::{Context, client, empty, item, shared, text, unit_file};

/// The API server's authentication settings in a cluster with `broker_login`. The file belongs to the relay's component, so a new
/// key restarts only the relay, and the API server reloads the file by itself.
pub(super) const RELOADED_AUTHENTICATION: &str = "/etc/gatehouse/authentication.json";
/// Keeps the provider from naming `system:masters` or another built-in identity.
const PREFIX: &str = "oidc:";
const STEM: &str = "/etc/kubernetes/pki/oidc-relay";
const NAME: &str = "oidc-relay";

pub(super) fn authentication(spec: &ClusterSpec) -> Value {
    let of_tenant = spec.oidc.iter().map(tenant_authenticator);
    let of_broker = spec
        .broker_login
        .iter()
        .map(|it| broker_authenticator(it, &spec.name));
    json!({
        "apiVersion": if spec.version.minor < 34 { "apiserver.config.k8s.io/v1beta1" } else { "apiserver.config.k8s.io/v1" },
        "kind": "AuthenticationConfiguration",
        "jwt": Vec::from_iter(of_tenant.chain(of_broker)),
    })
}

fn tenant_authenticator(oidc: &Oidc) -> Value {
    // With `claim` instead of an expression, the API server would fetch distributed claims from any URL in a token.
    let name = json!(oidc.groups_claim);
    let claim = format!("dyn(claims[?{name}].orValue([]))");
    let groups = format!(
        "{claim} == null ? [] : (type({claim}) == string ? [{claim}] : {claim}).map(it, '{PREFIX}' + string(it))"
    );
    json!({
        "issuer": {"url": oidc.issuer, "discoveryURL": agent::oidc::url(), "audiences": [oidc.client_id]},
        "claimMappings": {"username": {"claim": oidc.username_claim, "prefix": PREFIX}, "groups": {"expression": groups}},
    })
}

fn broker_authenticator(login: &BrokerLogin, cluster: &str) -> Value {
    // The API server keeps a key for as long as tokens verify with it. A changed URL makes it reload, and forget a removed key.
    let revision = sha256::of(login.keys.concat());
    let prefixed = |claim: &str| json!({"claim": claim, "prefix": broker_login::PREFIX});
    json!({
        "issuer": {"url": broker_login::ISSUER, "discoveryURL": agent::oidc::broker_url(&revision), "audiences": [cluster]},
        "claimMappings": {"username": prefixed("sub"), "groups": prefixed("groups"), "uid": {"claim": "uid"}},
    })
}

fn key_set(login: &BrokerLogin) -> Value {
    let coordinates = login.keys.iter().filter_map(|it| it.split_once('.'));
    let keys = coordinates.map(|(x, y)| json!({"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": x, "x": x, "y": y}));
    json!({"keys": Vec::from_iter(keys)})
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
    let mut component = Component {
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
    };
    if let Some(login) = &spec.broker_login {
        // In this order, so that the API server never fetches older keys than its configuration stands for.
        component.files.extend([
            text(BROKER_KEYS, format!("{:#}\n", key_set(login))),
            text(
                RELOADED_AUTHENTICATION,
                format!("{:#}\n", authentication(spec)),
            ),
        ]);
    }
    component
}
