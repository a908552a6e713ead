//! Lets a client read the response of a newer broker, whose enums may have more values.

use serde::{Deserialize, Serialize};

/// The value of an enum in a response. Every enum that a client reads is wrapped in this type.
///
/// The client of 0.2.0 has no such fallback, and rejects a whole response for one unknown value. As long as that client is
/// supported, a broker must therefore send only the values that it knows, and put a finer distinction into a new field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Extensible<T> {
    /// A value that this version knows.
    Known(T),
    /// Any other value, as the broker wrote it. It is equal to no known value.
    Unknown(String),
}

impl<T> From<T> for Extensible<T> {
    fn from(value: T) -> Self {
        Self::Known(value)
    }
}

impl<T: PartialEq> PartialEq<T> for Extensible<T> {
    fn eq(&self, other: &T) -> bool {
        matches!(self, Self::Known(value) if value == other)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use utoipa::ToSchema;

    use crate::{Clusters, Membership, Role, Session, State, Summary};

    #[test]
    fn unknown_values_are_read_and_written_back_unchanged() {
        for state in ["healthy", "hibernating"] {
            let sent = json!({
                "name": "shop", "id": "k1", "plan": "single", "state": state, "kubernetes": "1.37.3", "upgrade": null,
                "workers": 1, "size": "small", "notices": [], "restorable_until": null,
                "operation": {"id": "1", "state": "cancelled", "description": "", "started": ""},
            });
            let read: Summary = serde_json::from_value(sent.clone()).unwrap();
            assert_eq!(read.state == State::Healthy, state == "healthy");
            assert_eq!(json!(read), sent);
        }
        let sent = json!({"name": "acme", "role": "auditor"});
        let read: Membership = serde_json::from_value(sent.clone()).unwrap();
        assert!(read.role != Role::Admin && read.role != Role::Viewer);
        assert_eq!(json!(read), sent);
    }

    #[test]
    fn a_broker_sends_only_the_values_that_the_client_of_0_2_0_knows() {
        let mut schemas = Vec::new();
        Clusters::schemas(&mut schemas);
        Session::schemas(&mut schemas);
        let values = schemas
            .into_iter()
            .filter_map(|(name, schema)| Some((name, json!(schema).get("enum")?.clone())));
        let released = json!({
            "State": ["creating", "updating", "healthy", "unhealthy", "unchecked", "failed", "deleting", "deleted"],
            "OperationState": ["in progress", "succeeded", "failed"],
            "Role": ["viewer", "admin"],
        });
        assert_eq!(Value::from_iter(values), released);
    }
}
