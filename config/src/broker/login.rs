//! How people log in to the console and to `gatehouse`.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::kinds::duration;
use crate::net::url::check_authority;
use crate::net::{HOUR, MINUTE};
use crate::reader::declare_mapping;
use crate::reader::kinds::{Boolean, FilePath, List, Named, Scalar, Text, list, named, text};

declare_mapping! {
    /// The `oidc` section.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OidcLogin {
        /// The provider's URL, exactly as in its tokens.
        pub issuer: String = required(text("an https:// URL", Some("^https://"), issuer)),
        /// The broker's client ID. Register the redirect URI `https://BROKER/callback` for it.
        pub client_id: String = required(name()),
        /// File with the client's secret. Only its owner may be able to read it. Default: the client is a public one.
        pub client_secret_file: Option<PathBuf> = optional(FilePath),
        /// CA bundle (PEM) for the provider's certificate. Default: the system's CAs.
        pub ca: Option<PathBuf> = optional(FilePath),
        /// The scopes to request besides `openid`. Default: those of `email`, `profile`, `groups` and `offline_access` that the provider lists; Keycloak needs no `offline_access`.
        pub scopes: Option<Vec<String>> = optional(list(name()).of_length(0..=32)),
        /// Send `prompt=consent` with the scope `offline_access`, as the standard requires. Switch it off for a provider that needs no consent, or lets no user give it.
        pub prompt_consent: bool = defaulted(Boolean, json!(true)),
        /// Further query parameters for the provider's login page, such as Google's `access_type: offline`.
        pub authorization_parameters: Vec<(String, String)> = defaulted(named("^[A-Za-z0-9_.-]+$", check_parameter, Scalar), json!({})),
        /// Use the refresh token of a person's newest login for all of that person's sessions. Dex needs this, because each login revokes the previous token.
        pub share_refresh_token: bool = defaulted(Boolean, json!(false)),
        /// The claim with a user's groups.
        pub groups_claim: String = defaulted(name(), json!("groups")),
        /// How long a user's groups are trusted before the provider is asked again.
        pub recheck_after: Duration = defaulted(duration().usually(MINUTE, HOUR), json!("5m")),
    }
}

/// The parameters of an authorization request that the broker sets, or whose default it depends on.
const RESERVED_PARAMETERS: [&str; 9] = [
    "client_id",
    "code_challenge",
    "code_challenge_method",
    "nonce",
    "redirect_uri",
    "response_mode",
    "response_type",
    "scope",
    "state",
];

fn check_parameter(name: &str) -> Result<(), InvalidValue> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_plain) {
        let reason = format!("{} is not the name of a parameter", quoted(name));
        return Err(InvalidValue::new(reason).help("use letters, digits, `_`, `.` and `-`"));
    }
    if RESERVED_PARAMETERS.contains(&name) {
        let reason = format!("{} is reserved for the broker", quoted(name));
        return Err(InvalidValue::new(reason).help("remove it; scopes belong in `scopes`"));
    }
    Ok(())
}

/// Groups at the provider.
pub(crate) fn groups() -> List<Text<String>> {
    list(name()).of_length(0..=100)
}

/// The clusters that each group is limited to.
pub(crate) fn group_clusters() -> Named<List<Text<String>>> {
    let pattern = text("a cluster's name or a prefix", None, |it| {
        check_cluster_pattern(it).map(|()| it.to_owned())
    });
    // `check_limited_groups` checks the names.
    named(
        "\\S",
        |_| Ok(()),
        list(pattern).of_length(1..=MAX_CLUSTER_PATTERNS),
    )
}

/// Refuses a limit for a group without a role. After a typing error, the group that was meant would have all clusters.
pub(crate) fn check_limited_groups(
    limits: &[(String, Vec<String>)],
    roles: [&[String]; 3],
) -> Result<(), InvalidValue> {
    let mut limited = limits.iter().map(|it| &it.0);
    match limited.find(|group| !roles.iter().any(|it| it.contains(group))) {
        None => Ok(()),
        Some(group) => Err(InvalidValue::new(format!(
            "`clusters` names the group {}, which has no role in this account",
            quoted(group)
        ))
        .help("write it as in `admins`, `viewers` or `members`")),
    }
}

/// The most names and prefixes that a group or an API token can be limited to.
pub const MAX_CLUSTER_PATTERNS: usize = 50;

/// Checks a cluster's name, or a prefix that ends with `*`.
///
/// # Errors
/// If it is neither.
pub fn check_cluster_pattern(pattern: &str) -> Result<(), InvalidValue> {
    let name = pattern.strip_suffix('*').unwrap_or(pattern);
    let is_forbidden = |it: char| it.is_control() || "*, ".contains(it);
    if (1..=255).contains(&name.len()) && !name.contains(is_forbidden) {
        return Ok(());
    }
    Err(InvalidValue::new(format!(
        "{} is neither a cluster's name nor a prefix such as pr-*",
        quoted(pattern)
    )))
}

fn name() -> Text<String> {
    text("a name", Some("\\S"), |it| {
        if it.trim().is_empty() || it.len() > 1024 || it.contains(char::is_control) {
            return Err(InvalidValue::new("must be one line of 1 to 1024 bytes"));
        }
        Ok(it.to_owned())
    })
}

fn issuer(value: &str) -> Result<String, InvalidValue> {
    let host = value
        .strip_prefix("https://")
        .and_then(|it| it.split('/').next());
    let is_plain = value
        .bytes()
        .all(|it| it.is_ascii_graphic() && !b"?#".contains(&it));
    if is_plain && host.is_some_and(|it| check_authority(it).is_ok()) {
        return Ok(value.to_owned());
    }
    Err(
        InvalidValue::new(format!("{} is not the URL of an issuer", quoted(value))).help(
            "write it without a query or credentials: `https://login.example.org/realms/staff`",
        ),
    )
}
