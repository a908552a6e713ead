//! The `oidc` section of `cluster.yaml`.
//!
//! An API server does not start with settings that it rejects, so these rules are at least as strict as its own.

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::url::check_authority;
use crate::reader::kinds::{Text, text};
use crate::reader::{Fields, Mapping};

const MAX_BYTES: usize = 256;
const MAX_CA_BYTES: usize = 8 << 10;

/// The OpenID Connect provider whose ID tokens the API servers accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Oidc {
    /// The tokens' `iss`.
    pub issuer: String,
    /// Their `aud`.
    pub client_id: String,
    /// The claim with the user's name.
    pub username_claim: String,
    /// The claim with the user's groups.
    pub groups_claim: String,
    /// The provider's CAs in PEM; the system's when absent.
    pub ca: Option<String>,
}

impl Mapping for Oidc {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let issuer = f.required(
            "issuer",
            "The provider's URL, exactly as in its tokens.",
            text("an https:// URL", Some("^https://"), issuer),
        );
        let client_id = f.required("client_id", "The audience that tokens must have.", word());
        let username_claim = f.defaulted(
            "username_claim",
            "The claim with the user name, which gets the prefix `oidc:`.",
            word(),
            json!("sub"),
        );
        let groups_claim = f.defaulted(
            "groups_claim",
            "The claim with the groups, which get the prefix `oidc:`.",
            word(),
            json!("groups"),
        );
        let ca = f.optional(
            "ca",
            "The CA of the provider's certificate, as PEM text. Default: the masters' system CAs.",
            text("a PEM certificate", Some("-----BEGIN CERTIFICATE-----"), ca),
        );
        Some(Self {
            issuer: issuer?,
            client_id: client_id?,
            username_claim: username_claim?,
            groups_claim: groups_claim?,
            ca: ca?,
        })
    }
}

fn issuer(value: &str) -> Result<String, InvalidValue> {
    let is_valid = value.strip_prefix("https://").is_some_and(|rest| {
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        // These are the ServiceAccount issuer and the relay on each master.
        let is_reserved =
            host.starts_with("kubernetes.default.svc") || host.starts_with("127.0.0.1");
        check_authority(host).is_ok()
            && !host.contains(['+', '['])
            && !is_reserved
            && path
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-._~/:@".contains(it))
    });
    (is_valid && value.len() <= MAX_BYTES)
        .then(|| value.to_owned())
        .ok_or_else(|| {
            InvalidValue::new(format!(
                "{} is not the URL of an external issuer",
                quoted(value)
            ))
            .help(
                "write it without a query or credentials: `https://login.example.org/realms/team`",
            )
        })
}

fn word() -> Text<String> {
    text("a name", Some("^[!-~]+$"), |value| {
        let is_valid =
            (1..=MAX_BYTES).contains(&value.len()) && value.bytes().all(|it| it.is_ascii_graphic());
        is_valid.then(|| value.to_owned()).ok_or_else(|| {
            InvalidValue::new(format!(
                "must be 1 to {MAX_BYTES} ASCII characters without spaces"
            ))
        })
    })
}

fn ca(value: &str) -> Result<String, InvalidValue> {
    let is_valid = value.len() <= MAX_CA_BYTES
        && value.contains("-----BEGIN CERTIFICATE-----")
        && !value.contains("PRIVATE KEY");
    is_valid.then(|| value.to_owned()).ok_or_else(|| {
        InvalidValue::new("must be up to 8 KiB of PEM certificates")
            .help("give the text itself, without a private key")
    })
}
