//! `ssh:` in `cluster.yaml`, for one host and for all of them.

use std::net::Ipv6Addr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::kinds::port;
use crate::reader::kinds::{FilePath, Text, text};
use crate::reader::{Fields, Mapping};

/// How a host is reached by SSH. What is absent is left to the user's SSH configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Ssh {
    /// Name or address; the host's `address` when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// Port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// User; becomes root by sudo where it is not. `root` unless the SSH configuration names one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Private key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<PathBuf>,
    /// `[user@]host[:port]` of a jump host, or several with commas between them (`ssh -J`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bastion: Option<String>,
}

/// The settings that hosts share: all but the address.
pub(crate) struct SshDefaults(Ssh);

impl SshDefaults {
    pub(crate) fn complete(&self, own: Ssh) -> Ssh {
        let shared = self.0.clone();
        Ssh {
            address: own.address,
            port: own.port.or(shared.port),
            user: own.user.or(shared.user),
            key: own.key.or(shared.key),
            bastion: own.bastion.or(shared.bastion),
        }
    }
}

impl Mapping for Ssh {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let address = f.optional(
            "address",
            "Name or address to connect to, without user or port. Default: the host's `address`.",
            text("a name or address", Some(WORD), host),
        );
        let SshDefaults(rest) = SshDefaults::fields(f)?;
        Some(Self {
            address: address?,
            ..rest
        })
    }
}

impl Mapping for SshDefaults {
    fn fields(f: &mut Fields<'_>) -> Option<Self> {
        let port = f.inherited(
            "port",
            "The SSH port. If unset, `Port` in your SSH configuration overrides the default.",
            port(),
            &json!(22),
        );
        let user = f.inherited(
            "user",
            "The SSH user. Any user other than root needs passwordless sudo. If unset, `User` in \
             your SSH configuration overrides the default.",
            ssh_word("a user"),
            &json!("root"),
        );
        let key = f.optional(
            "key",
            "Private key file. Default: your SSH agent and your own keys.",
            FilePath,
        );
        let bastion = f.optional(
            "bastion",
            "Jump host as [user@]host[:port], or a chain of them separated by commas, as for ssh -J.",
            ssh_word("a jump host"),
        );
        Some(Self(Ssh {
            address: None,
            port: port?.and_then(|it| u16::try_from(it).ok()),
            user: user?,
            key: key?,
            bastion: bastion?,
        }))
    }
}

/// The pattern of [`word`].
const WORD: &str = "^[^-\\s]\\S*$";

fn ssh_word(expected: &'static str) -> Text<String> {
    text(expected, Some(WORD), word)
}

/// A word for ssh's command line: never empty, without blanks, and never an option.
fn word(value: &str) -> Result<String, InvalidValue> {
    let graphic = value.bytes().all(|byte| byte.is_ascii_graphic());
    if value.is_empty() || value.starts_with('-') || !graphic {
        return Err(InvalidValue::new(format!(
            "{} is empty, contains a space or starts with `-`",
            quoted(value)
        )));
    }
    Ok(value.to_owned())
}

/// ssh would ignore a user in it, and take a port for a part of the name.
fn host(value: &str) -> Result<String, InvalidValue> {
    let without_zone = value.split('%').next().unwrap_or_default();
    let (part, field) = if value.contains('@') {
        ("a user", "user")
    } else if value.contains(':') && without_zone.parse::<Ipv6Addr>().is_err() {
        ("a port", "port")
    } else {
        return word(value);
    };
    let reason = InvalidValue::new(format!(
        "{} includes {part}, which belongs in `{field}`",
        quoted(value)
    ));
    Err(reason.help("write the name or address alone"))
}
