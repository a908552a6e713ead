//! Parts of messages by which one Gatehouse binary recognises a failure of another.
//!
//! Released binaries on hosts report these failures in no other way, so the text is a wire format: never reword it. Give a new
//! failure a code instead.

/// `router registry copy` found the source empty.
pub const EMPTY_STORE: &str = "nothing to copy";
/// A tenant's NetworkPolicies exceed the node guard's limit.
pub const POLICY_LIMIT: &str = "address and port ranges";
/// In a PersistentVolume's annotation: its backup does not fit.
pub const BACKUP_QUOTA: &str = "`volume_backups.quota`";

/// A route registry is too old for this field of an announcement.
#[must_use]
pub fn unknown_field(name: &str) -> String {
    format!("unknown field `{name}`")
}

/// Precedes the output of the operator's DNS hook in an ACME error.
#[must_use]
pub fn dns_hook(action: &str) -> String {
    format!(" {action}` ")
}
