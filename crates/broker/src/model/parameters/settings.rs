//! The parameters that become fields of the cluster file, whose own parser checks them.

use config::broker::{Template, parse_settings};
use config::cluster::Version;
use config::net::IpRange;
use config::route::AddressList;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::invalid;
use crate::model::rejection::Rejection;

/// Each parameter, its field, and what becomes of the operator's value of that field.
pub(super) const FIELDS: [(&str, &str, Merge); 8] = [
    ("domains", "domains", Merge::Replace),
    ("gateway", "gateway", Merge::Replace),
    ("oidc", "oidc", Merge::Replace),
    ("pod_security", "pod_security", Merge::Replace),
    ("api_allow", "edge.api.allow", Merge::Intersection),
    ("apps_allow", "edge.apps.allow", Merge::Intersection),
    ("apps_deny", "edge.apps.deny", Merge::Union),
    (
        "apps_rate_limit",
        "edge.apps.client_requests_per_second",
        Merge::Lowest,
    ),
];
/// An allow list must not be empty, and no client has this address.
const NOBODY: &str = "0.0.0.0/32";

/// How a tenant's value is combined with the operator's. A tenant can tighten a restriction, but not loosen it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Merge {
    Replace,
    /// For an allow list.
    Intersection,
    /// For a deny list.
    Union,
    /// For a limit.
    Lowest,
}

/// Their values, by name. An empty list or object, or a limit of 0, restores the plan's setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantSettings(pub(crate) Map<String, Value>);

impl TenantSettings {
    pub(super) fn of(given: &Map<String, Value>) -> Self {
        Self(
            FIELDS
                .iter()
                .filter_map(|(name, ..)| Some(((*name).to_owned(), given.get(*name)?.clone())))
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

    pub(crate) fn wants_builtin_gateway(&self) -> bool {
        self.0.get("gateway").is_some_and(|it| *it == true)
    }

    /// Adds them to the operator's settings.
    pub(crate) fn apply(&self, file: &mut Value) {
        for (_, path, merge, value) in self.entries() {
            let field = field(file, path);
            *field = merge.combine(field, value).unwrap_or_else(|| value.clone());
        }
    }

    pub(crate) fn check(
        &self,
        shared: &Template,
        of_plan: &Template,
        kubernetes: Version,
    ) -> Result<(), Rejection> {
        for (name, path, _, value) in self.entries() {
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

    /// The first parameter that the operator's settings keep from applying in full.
    pub(crate) fn excess(&self, shared: &Template, of_plan: &Template) -> Option<Rejection> {
        self.entries().find_map(|(name, path, merge, value)| {
            let operators = field(&mut merged(shared, of_plan), path).take();
            Some(invalid(name, merge.excess(&operators, value)?))
        })
    }

    fn entries(&self) -> impl Iterator<Item = (&str, &str, Merge, &Value)> {
        let given = FIELDS
            .into_iter()
            .filter_map(|(name, path, merge)| Some((name, path, merge, self.0.get(name)?)));
        given.filter(|(.., merge, value)| match merge {
            Merge::Lowest => **value != 0,
            _ => ![json!([]), json!({})].contains(value),
        })
    }
}

impl Merge {
    /// `None` if the tenant's value applies as it is.
    fn combine(self, operators: &Value, tenants: &Value) -> Option<Value> {
        match self {
            Self::Replace => None,
            Self::Intersection => match common_ranges(operators, tenants)? {
                ranges if ranges.is_empty() => Some(json!([NOBODY])),
                ranges => Some(json!(ranges)),
            },
            Self::Union => {
                let mut ranges = joined_ranges(operators, tenants)?;
                ranges.truncate(AddressList::MAX_RANGES);
                Some(json!(ranges))
            }
            Self::Lowest => Some(json!(operators.as_u64()?.min(tenants.as_u64()?))),
        }
    }

    fn excess(self, operators: &Value, tenants: &Value) -> Option<String> {
        match self {
            Self::Replace => None,
            Self::Intersection => (common_ranges(operators, tenants)?
                != common_ranges(tenants, tenants)?)
            .then(|| format!("must be within the operator's allow list, {operators}")),
            Self::Union => (joined_ranges(operators, tenants)?.len() > AddressList::MAX_RANGES)
                .then(|| {
                    format!(
                        "exceeds {} ranges together with the operator's deny list: remove some",
                        AddressList::MAX_RANGES
                    )
                }),
            Self::Lowest => (tenants.as_u64()? > operators.as_u64()?)
                .then(|| format!("must not exceed the operator's limit, {operators}")),
        }
    }
}

/// The operator's ranges and then the tenant's others, if both are lists of address ranges.
fn joined_ranges(operators: &Value, tenants: &Value) -> Option<Vec<IpRange>> {
    let mut ranges = Vec::<IpRange>::deserialize(operators).ok()?;
    for range in Vec::<IpRange>::deserialize(tenants).ok()? {
        if !ranges.contains(&range) {
            ranges.push(range);
        }
    }
    Some(ranges)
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
            "edge": {"api": {"allow": ["10.0.0.0/8"]}, "apps": {"deny": ["192.0.2.0/24"], "client_requests_per_second": 100}},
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
            (json!({"apps_deny": ["bots"]}), "parameters.apps_deny[0]: "),
            (
                json!({"apps_deny": Vec::from_iter((0..=255).map(|it| format!("10.{it}.0.1")))}),
                "parameters.apps_deny: exceeds 256 ranges",
            ),
            (
                json!({"apps_rate_limit": "fast"}),
                "parameters.apps_rate_limit: ",
            ),
            (
                json!({"apps_rate_limit": 101}),
                "parameters.apps_rate_limit: must not exceed",
            ),
        ] {
            let error = check(&given).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn a_tenant_cannot_lift_the_operators_deny_list_or_rate_limit() {
        for (deny, rate, expected) in [
            (
                json!([]),
                0,
                json!({"deny": ["192.0.2.0/24"], "client_requests_per_second": 100}),
            ),
            (
                json!(["10.0.0.0/8"]),
                5,
                json!({"deny": ["192.0.2.0/24", "10.0.0.0/8"], "client_requests_per_second": 5}),
            ),
            (
                json!(["192.0.2.0/24"]),
                500,
                json!({"deny": ["192.0.2.0/24"], "client_requests_per_second": 100}),
            ),
        ] {
            let mut file = operators();
            settings(&json!({"apps_deny": deny, "apps_rate_limit": rate})).apply(&mut file);
            assert_eq!(file["edge"]["apps"], expected);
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
