//! The parameters that become fields of the cluster file, whose own parser checks them.

use config::broker::{Template, parse_settings};
use config::cluster::Version;
use config::net::IpRange;
use config::route::AddressList;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::invalid;
use crate::model::rejection::Rejection;

/// Each parameter, and its field.
pub(super) const FIELDS: [(&str, &str); 6] = [
    ("domains", "domains"),
    ("gateway", "gateway"),
    ("oidc", "oidc"),
    ("pod_security", "pod_security"),
    ("api_allow", "edge.api.allow"),
    ("apps_allow", "edge.apps.allow"),
];
/// An allow list must not be empty, and no client has this address.
const NOBODY: &str = "0.0.0.0/32";

/// Their values, by name. An empty list or object restores the plan's setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantSettings(pub(crate) Map<String, Value>);

impl TenantSettings {
    pub(super) fn of(given: &Map<String, Value>) -> Self {
        Self(
            FIELDS
                .iter()
                .filter_map(|(name, _)| Some(((*name).to_owned(), given.get(*name)?.clone())))
                .collect(),
        )
    }

    pub(super) fn or(&self, earlier: &Self) -> Self {
        Self(
            earlier
                .0
                .clone()
                .into_iter()
                .chain(self.0.clone())
                .collect(),
        )
    }

    /// Adds them to the operator's settings. A tenant can narrow an allow list, but not widen it.
    pub(crate) fn apply(&self, file: &mut Value) {
        for (_, path, value) in self.entries() {
            let field = field(file, path);
            *field = match common_ranges(field, value) {
                Some(ranges) if ranges.is_empty() => json!([NOBODY]),
                Some(ranges) => json!(ranges),
                None => value.clone(),
            };
        }
    }

    pub(crate) fn check(
        &self,
        shared: &Template,
        of_plan: &Template,
        kubernetes: Version,
    ) -> Result<(), Rejection> {
        for (name, path, value) in self.entries() {
            let mut file = merged(shared, of_plan);
            *field(&mut file, path) = value.clone();
            let spec =
                parse_settings(file.as_object().expect("it was made as one")).map_err(|error| {
                    let reason = error.to_string();
                    reason.strip_prefix(path).map_or_else(
                        || invalid(name, &reason),
                        |it| Rejection::Invalid(format!("parameters.{name}{it}")),
                    )
                })?;
            if let Some((_, reason)) = spec.too_new_for(kubernetes).find(|it| it.0 == path) {
                return Err(invalid(name, reason));
            }
        }
        self.excess(shared, of_plan).map_or(Ok(()), Err)
    }

    /// The first allow list with addresses that the operator's does not admit.
    pub(crate) fn excess(&self, shared: &Template, of_plan: &Template) -> Option<Rejection> {
        self.entries().find_map(|(name, path, value)| {
            let own = common_ranges(value, value)?;
            let operators = field(&mut merged(shared, of_plan), path).take();
            (common_ranges(&operators, value)? != own).then(|| {
                invalid(
                    name,
                    format!("must be within the operator's allow list, {operators}"),
                )
            })
        })
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &str, &Value)> {
        let given = FIELDS
            .into_iter()
            .filter_map(|(name, path)| Some((name, path, self.0.get(name)?)));
        given.filter(|it| ![json!([]), json!({})].contains(it.2))
    }
}

fn merged(shared: &Template, of_plan: &Template) -> Value {
    Value::Object(shared.clone().into_iter().chain(of_plan.clone()).collect())
}

fn field<'a>(file: &'a mut Value, path: &str) -> &'a mut Value {
    path.split('.').fold(file, |it, name| &mut it[name])
}

/// The intersection, if both are lists of address ranges.
fn common_ranges(a: &Value, b: &Value) -> Option<Vec<IpRange>> {
    let [a, b] = [a, b].map(|it| Some(AddressList::new(&Vec::deserialize(it).ok()?)));
    Some(
        AddressList::intersection(&[&a?, &b?])
            .ranges()
            .iter()
            .take(AddressList::MAX_RANGES)
            .copied()
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operators() -> Value {
        json!({
            "dns": {"zone": "k8s.example.org"},
            "routers": [{"name": "edge", "addresses": ["192.0.2.2"]}],
            "registry": {"addresses": ["https://example.org"], "credentials": {"token": "token"}},
            "edge": {"api": {"allow": ["10.0.0.0/8"]}},
        })
    }

    fn settings(given: &Value) -> TenantSettings {
        TenantSettings::of(given.as_object().unwrap())
    }

    #[test]
    fn an_error_names_the_parameter() {
        let check = |given: &Value| {
            settings(given).check(
                operators().as_object().unwrap(),
                &Template::new(),
                Version::parse("1.29.0").unwrap(),
            )
        };
        check(&json!({"domains": ["shop.example"], "oidc": {}, "api_allow": ["10.1.0.0/16"]}))
            .unwrap();
        for (given, expected) in [
            (
                json!({"domains": ["API-other.k8s.example.org."]}),
                "parameters.domains[0]: api-other.k8s.example.org is in the platform's zone",
            ),
            (
                json!({"domains": ["*.shop.example"]}),
                "parameters.domains[0]: ",
            ),
            (
                json!({"oidc": {"issuer": "https://a.example/?x", "client_id": "a"}}),
                "parameters.oidc.issuer: ",
            ),
            (
                json!({"oidc": {"issuer": "https://a.example", "client_id": "a", "ca": "/etc/ca.pem"}}),
                "parameters.oidc.ca: ",
            ),
            (
                json!({"oidc": {"issuer": "https://a.example", "client_id": "a"}}),
                "parameters.oidc: requires Kubernetes 1.30",
            ),
            (json!({"gateway": "a/b;c:80"}), "parameters.gateway: "),
            (
                json!({"gateway": true}),
                "parameters.gateway: requires Kubernetes 1.31",
            ),
            (
                json!({"pod_security": "strict"}),
                "parameters.pod_security: ",
            ),
            (
                json!({"apps_allow": ["office"]}),
                "parameters.apps_allow[0]: ",
            ),
            (
                json!({"api_allow": ["0.0.0.0/0"]}),
                "parameters.api_allow: must be within",
            ),
        ] {
            let error = check(&given).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn an_allow_list_never_exceeds_the_operators() {
        for (given, expected) in [
            (json!([]), "10.0.0.0/8"),
            (json!(["0.0.0.0/0"]), "10.0.0.0/8"),
            (json!(["10.1.0.0/16"]), "10.1.0.0/16"),
            (json!(["11.0.0.1"]), NOBODY),
        ] {
            let mut file = operators();
            settings(&json!({"api_allow": given})).apply(&mut file);
            assert_eq!(file["edge"]["api"]["allow"], json!([expected]));
        }
    }
}
