//! `ssh:` in `cluster.yaml`, for one host and for all of them.

use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU16;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::{InvalidValue, quoted};
use crate::net::kinds::port;
use crate::reader::kinds::{FilePath, text};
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

impl Ssh {
    /// Where ssh connects for the host at `address`.
    #[must_use]
    pub fn address_or(&self, address: IpAddr) -> String {
        self.address.clone().unwrap_or_else(|| address.to_string())
    }

    /// The host's name in a `known_hosts` file.
    #[must_use]
    pub fn known_as(&self, address: IpAddr) -> String {
        match self.port {
            None | Some(22) => self.address_or(address),
            Some(port) => format!("[{}]:{port}", self.address_or(address)),
        }
    }

    /// User, host and port of `ann@bastion:2200`.
    #[must_use]
    pub fn split_bastion(bastion: &str) -> (Option<&str>, &str, Option<&str>) {
        let (user, host) = match bastion.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, bastion),
        };
        let is_port = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
        let (host, port) = match host.rsplit_once(':') {
            // Colons of an IPv6 address without brackets are none of a port.
            Some((host, port)) if is_port(port) && (!host.contains(':') || host.ends_with(']')) => {
                (host, Some(port))
            }
            _ => (host, None),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        (user, host, port)
    }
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
            text("a user", Some(WORD), word),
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
            text("a jump host", Some(WORD), bastions),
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

/// A chain of jump hosts. `ssh -J` also accepts each as an `ssh://` URL.
fn bastions(value: &str) -> Result<String, InvalidValue> {
    let hop = |text: &str| {
        let plain = text
            .strip_prefix("ssh://")
            .map_or(text, |it| it.trim_end_matches('/'));
        let (user, name, port) = Ssh::split_bastion(plain);
        let is_valid = !plain.contains("://")
            && user != Some("")
            && host(name).is_ok()
            && port.is_none_or(|it| it.parse::<NonZeroU16>().is_ok());
        is_valid.then(|| plain.to_owned()).ok_or_else(|| {
            InvalidValue::new(format!("{} is not a jump host", quoted(text)))
                .help("write [user@]host[:port], such as admin@bastion.example.org:2222")
        })
    };
    let hops: Result<Vec<_>, _> = word(value)?.split(',').map(hop).collect();
    Ok(hops?.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_host_is_read_as_ssh_reads_it() {
        for user in ["", "ann@", "ann@example.org@"] {
            for name in ["b", "192.0.2.1", "[fd00::1]"] {
                for (port, is_valid) in [
                    ("", true),
                    (":22", true),
                    (":0", false),
                    (":99999", false),
                    (":", false),
                ] {
                    let hop = format!("{user}{name}{port}");
                    let expected = is_valid.then(|| format!("{hop},{hop}"));
                    assert_eq!(bastions(&format!("{hop},ssh://{hop}/")).ok(), expected);
                }
            }
        }
        for invalid in ["a,", "@b", "https://ann@b", "a,-b"] {
            assert!(bastions(invalid).is_err(), "{invalid}");
        }
    }
}
