//! The state of automatic certificates that routers share through the store.
//!
//! ```text
//! acme/account/<ca>           Account
//! acme/name/<ca>/<name>       Name     its certificate, its last failure, and unfinished orders
//! acme/budget/<ca>/<tenant>   Budget   the tenant's use of the CA's rate limits
//! acme/pause/<ca>             Delays   a `Retry-After` that concerns all names
//! acme/order/<name>           Order    on a lease: the lock of the router that is ordering
//! ```
//!
//! `<ca>` is a digest of the directory URL, so routers that are being moved to another CA do not
//! replace each other's certificates. Orders are not per CA: every router answers every challenge.
//! Of a fallback CA, only the account is under its own digest.
//!
//! An older router drops the fields that it does not know when it replaces a record, so nothing that
//! is served may depend on them.
//!
//! Times are Unix seconds. This module does not speak ACME; the router does.

mod budget;
mod ledger;
mod records;
mod seal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use budget::{Bucket, Budget, Charge, Rate};
pub use ledger::{Ledger, LedgerError, Lock};
pub use records::{Change, Records};
pub use seal::{EncryptionKeys, SealError, Sealed};

/// The tenant of the names that the operator lists in `router.yaml`. No real tenant has this name.
pub const OPERATOR: &str = "@operator";
/// The budget of all tenants together.
pub const ALL_TENANTS: &str = "@all";
/// The name of the [`Order`] that a router holds while it registers the account.
pub const REGISTRATION: &str = "@account";

/// The account at the CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// Its URL.
    pub url: String,
    /// Its private key, in PKCS #8.
    pub key: Sealed,
    /// The contact address that the CA has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
}

/// What is known of a name or wildcard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The newest certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Certificate>,
    /// The last order, if it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
    /// Orders that a CA has accepted and not finished.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pending: BTreeMap<Ca, PendingOrder>,
    /// Attempts that got no certificate through no fault of the name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub delays: Delays,
    /// DNS-01 records that may exist, by value.
    #[serde(default, skip_serializing_if = "is_default")]
    pub txt_records: BTreeMap<String, Cleanup>,
    /// Whether the operator has asked for a renewal.
    #[serde(default, skip_serializing_if = "is_default")]
    pub requested: bool,
    /// Retries after a change of its DNS records.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dns_retries: DnsRetries,
}

/// Bounds how often changed DNS records end a name's backoff.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsRetries {
    /// Each retry takes a token.
    pub budget: Bucket,
    /// Digests of the records that caused the latest ones, oldest first.
    pub digests: Vec<String>,
}

/// One of the configured CAs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ca {
    /// `acme.directory`.
    #[default]
    Primary,
    /// `acme.fallback.directory`.
    Fallback,
}

/// What any router needs to resume an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingOrder {
    /// Its URL.
    pub url: String,
    /// The URL of the account that owns it.
    pub account: String,
    /// The certificate's private key, in PEM.
    pub key: Sealed,
    /// When the CA accepted it.
    pub created: u64,
    /// Attempts that left it unfinished.
    pub attempts: u32,
    /// Those of them in which the CA did not find it.
    pub not_found: u32,
    /// Which budget paid for it.
    pub charge: Option<Charge>,
    /// The challenge to answer, also while no router holds the lock.
    pub challenge: Option<Challenge>,
}

/// Why each CA is not asked right now.
pub type Delays = BTreeMap<Ca, Delay>;

/// A wait for a CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delay {
    /// Failures in a row.
    pub count: u32,
    /// When the first wait began.
    pub since: u64,
    /// When this one began.
    pub at: u64,
    /// When it ends.
    pub until: u64,
    /// Why.
    pub error: String,
}

/// Attempts to remove a DNS-01 record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cleanup {
    /// The record's name, if a CNAME delegates the challenge to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    /// How many have failed.
    pub failures: u32,
    /// When the next one is due.
    pub retry_at: u64,
}

/// An issued certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The chain, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: Sealed,
    /// When it was stored.
    pub issued: u64,
    /// When it expires.
    pub not_after: u64,
    /// When it is renewed.
    pub renew_at: u64,
    /// When the CA is next asked for renewal information (RFC 9773).
    pub check_at: u64,
    /// The renewal window that the CA suggested last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<(u64, u64)>,
    /// Who issued it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca: Ca,
    /// How many of its predecessors in a row were renewed early on the CA's advice.
    #[serde(default, skip_serializing_if = "is_default")]
    pub early_renewals: u32,
}

/// Orders that failed in a row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// How many.
    pub count: u32,
    /// When the last one failed.
    pub at: u64,
    /// Why.
    pub error: String,
    /// When the backoff ends.
    pub retry_at: u64,
    /// Whether the CA reported a rate limit.
    #[serde(default)]
    pub rate_limited: bool,
}

/// An order in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Whose name it is.
    pub tenant: String,
    /// Whether the name has a certificate already.
    pub renewal: bool,
    /// The challenge that every router has to answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub challenge: Option<Challenge>,
}

/// A challenge that the CA validates by connecting to a router. A key authorization is no secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Challenge {
    /// HTTP-01, with its key authorization.
    Http(String),
    /// TLS-ALPN-01, with its key authorization.
    TlsAlpn(String),
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
