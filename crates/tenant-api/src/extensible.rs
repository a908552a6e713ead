//! Lets a client read the response of a newer broker, whose enums may have more values.

use serde::{Deserialize, Serialize};

/// The value of an enum in a response. Every enum that a client reads is wrapped in this type.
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
    use serde_json::json;

    use crate::{Membership, Role, State, Summary};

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
}
