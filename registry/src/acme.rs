//! The state of automatic certificates that routers share through the store.
//!
//! ```text
//! acme/account/<ca>           Account
//! acme/name/<ca>/<name>       Name     its certificate, and its last failure
//! acme/budget/<ca>/<tenant>   Budget   the tenant's use of the CA's rate limits
//! acme/order/<name>           Order    on a lease: the lock of the router that is ordering
//! ```
//!
//! `<ca>` is a digest of the directory URL, so routers that are being moved to another CA do not
//! replace each other's certificates. Orders are not per CA: every router answers every challenge.
//! Times are Unix seconds. This module does not speak ACME; the router does.

mod budget;
mod ledger;
mod records;
mod seal;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

pub use budget::{Bucket, Budget, Rate};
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
