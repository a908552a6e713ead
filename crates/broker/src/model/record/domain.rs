//! One of a tenant's own domains, as a health check found it.

use serde::{Deserialize, Serialize};
use tenant_api::DnsRecord;

/// An entry of the parameter `domains`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// The host name.
    pub name: String,
    /// Why it is not served.
    pub problem: Option<String>,
    /// The records that the tenant has yet to create.
    pub missing_records: Vec<DnsRecord>,
}
