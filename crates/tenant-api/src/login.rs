//! Logins and sessions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Extensible;

/// How users can log in, besides with an account's password.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LoginMethods {
    /// Whether the operator has an OpenID Connect provider.
    pub oidc: bool,
}

/// A login with an account's password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PasswordLogin {
    /// The account's name.
    pub account: String,
    /// Its password.
    pub password: String,
}

/// Starts a login with OpenID Connect.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthorizationRequest {
    /// The SHA-256 of the code verifier, in base64url (RFC 7636).
    pub code_challenge: String,
    /// Comes back with the code. For `cli.PORT.RANDOM`, the console passes the code to that port of 127.0.0.1, or shows it if
    /// the port is 0.
    pub state: String,
}

/// Where a login continues.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Authorization {
    /// The provider's page, to open in a browser.
    pub url: String,
}

/// Completes a login with OpenID Connect.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CodeLogin {
    /// The provider's authorization code.
    pub code: String,
    /// The secret whose digest was the code challenge.
    pub code_verifier: String,
}

/// The result of a login.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct NewSession {
    /// The bearer token for further requests.
    pub token: String,
    /// What it allows.
    pub session: Session,
}

/// A logged-in user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Session {
    /// A person's name at the provider, an account's name, or an API token's.
    pub user: String,
    /// The accounts that the user can use; at least one.
    pub accounts: Vec<Membership>,
    /// When the user must log in again, at the latest.
    pub expires: String,
}

/// A user's sessions.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Sessions {
    /// They are sorted by age, the newest first.
    pub sessions: Vec<ListedSession>,
}

/// One of a user's sessions. Everybody who logs in with an account's password is the same user.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ListedSession {
    /// Its ID, which is no secret.
    pub id: String,
    /// Whether this request was made with it.
    pub current: bool,
    /// When it began. Sessions from 0.2.0 have neither this nor the next two fields.
    pub started: Option<String>,
    /// The IP address that logged in.
    pub address: Option<String>,
    /// The `User-Agent` that logged in.
    pub user_agent: Option<String>,
    /// When it ends, at the latest.
    pub expires: String,
}

/// A user's place in an account.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Membership {
    /// The account's name.
    pub name: String,
    /// The user's highest role there. A cluster has the role that applies to it.
    #[schema(value_type = Role)]
    pub role: Extensible<Role>,
}

/// What a user may do in an account. Each role includes the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// See the clusters' names and states, and use kubectl with only the rights that a cluster's RBAC grants.
    Member,
    /// Read, and use kubectl with the role `view`.
    Viewer,
    /// Everything.
    Admin,
}
