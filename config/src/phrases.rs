//! Parts of messages by which the provisioner recognises a failure of another Gatehouse binary.
//!
//! Released binaries on hosts report these failures in no other way, so the text is a wire format: never reword it. Give a new
//! failure a code instead.

/// `router registry copy` found the source empty.
pub const EMPTY_STORE: &str = "nothing to copy";
/// A tenant's NetworkPolicies exceed the node guard's limit.
pub const POLICY_LIMIT: &str = "address and port ranges";

/// Precedes the output of the operator's DNS hook in an ACME error.
#[must_use]
pub fn dns_hook(action: &str) -> String {
    format!(" {action}` ")
}
