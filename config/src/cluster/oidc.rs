//! The `oidc` section of `cluster.yaml`.
//!
//! An API server does not start with settings that it rejects, so these rules are at least as strict as its own.

use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::url::check_authority;
use crate::reader::declare_mapping;
use crate::reader::kinds::{Text, text};

const MAX_BYTES: usize = 256;
const MAX_CA_BYTES: usize = 8 << 10;

declare_mapping! {
    /// The OpenID Connect provider whose ID tokens the API servers accept.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct Oidc {
        /// The provider's URL, exactly as in its tokens.
        pub issuer: String = required(text("an https:// URL", Some("^https://"), issuer)),
        /// The audience that tokens must have.
        pub client_id: String = required(word()),
        /// The claim with the user name, which gets the prefix `oidc:`.
        pub username_claim: String = defaulted(word(), json!("sub")),
        /// The claim with the groups, which get the prefix `oidc:`.
        pub groups_claim: String = defaulted(word(), json!("groups")),
        /// The CA of the provider's certificate, as PEM text. Default: the masters' system CAs.
        pub ca: Option<String> = optional(text("a PEM certificate", Some("-----BEGIN CERTIFICATE-----"), ca)),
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
