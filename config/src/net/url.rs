//! The kinds of field that hold URLs.

use super::HostName;
use crate::error::{InvalidValue, quoted};
use crate::reader::kinds::{Text, text};

/// An `https://` address without a path, such as `https://edge-1.example.org:8444`.
#[must_use]
pub fn https_url() -> Text<String> {
    text(
        "an https:// address",
        Some("^https://[^/\\s]+/?$"),
        without_path,
    )
}

fn without_path(value: &str) -> Result<String, InvalidValue> {
    let (rest, host) = parse_url(value, &["https://"])?;
    if !matches!(rest, "" | "/") {
        return Err(InvalidValue::new(format!("{} has a path", quoted(value)))
            .help(format!("write `https://{host}`")));
    }
    Ok(format!("https://{host}"))
}

/// The same, or `http://` for what listens on this very host.
#[must_use]
pub fn https_or_loopback_url() -> Text<String> {
    text(
        "an https:// address",
        Some("^https?://[^/\\s]+/?$"),
        |value| match parse_url(value, &["http://"]) {
            Ok(("" | "/", host)) if is_loopback(host) => Ok(format!("http://{host}")),
            _ => without_path(value),
        },
    )
}

/// Whether a host, perhaps with a port, is this one, whoever asks.
fn is_loopback(authority: &str) -> bool {
    let (host, _) = split_port(authority);
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|it| it.is_loopback())
}

/// An `http://` or `https://` address, with a path or without.
#[must_use]
pub fn url() -> Text<String> {
    text(
        "an http:// or https:// address",
        Some("^https?://[^/\\s]+(/\\S*)?$"),
        |value| parse_url(value, &["http://", "https://"]).map(|_| value.to_owned()),
    )
}

/// An `https://` address, with a path or without.
#[must_use]
pub fn https_url_with_path() -> Text<String> {
    text(
        "an https:// URL",
        Some("^https://[^/\\s]+(/\\S*)?$"),
        |value| parse_url(value, &["https://"]).map(|_| value.to_owned()),
    )
}

/// The URL of an HTTP proxy, with optional credentials. Errors do not repeat it.
#[must_use]
pub fn proxy_url() -> Text<String> {
    text("a proxy URL", Some("^https?://[^/\\s]+/?$"), |value| {
        let is_valid = value.split_once("://").is_some_and(|(scheme, rest)| {
            let rest = rest.strip_suffix('/').unwrap_or(rest);
            let (credentials, authority) = rest.rsplit_once('@').unwrap_or(("", rest));
            // RFC 3986, section 3.2.1, without the apostrophe.
            let plain = |c: char| c.is_ascii_alphanumeric() || "-._~%!$&()*+,;=:".contains(c);
            matches!(scheme, "http" | "https")
                && credentials.chars().all(plain)
                && check_authority(authority).is_ok()
        });
        if is_valid {
            return Ok(value.to_owned());
        }
        Err(InvalidValue::new("this is not a valid proxy URL").help(
            "write `http://proxy.example.org:3128`; percent-encode special characters in a user name or password",
        ))
    })
}

/// Checks a host name or address with an optional port: `registry.example.org:5000`.
///
/// # Errors
/// If it is anything else.
pub fn check_authority(value: &str) -> Result<(), InvalidValue> {
    match parse_url(value, &[""]) {
        Ok(("", _)) => Ok(()),
        _ => {
            let message = format!("{} is not a host with an optional port", quoted(value));
            Err(InvalidValue::new(message).help("write it without a scheme or path: `docker.io`"))
        }
    }
}

/// Splits a URL into its path and its authority: a host name or address, and perhaps a port.
fn parse_url<'a>(value: &'a str, schemes: &[&str]) -> Result<(&'a str, &'a str), InvalidValue> {
    let wrong = |why: &str| InvalidValue::new(format!("{} {why}", quoted(value)));
    let rest = schemes
        .iter()
        .find_map(|scheme| value.strip_prefix(scheme))
        .ok_or_else(|| wrong(&format!("does not begin with {}", schemes.join(" or "))))?;
    if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(wrong(
            "contains a space, a control character or a non-ASCII character",
        ));
    }
    let end = rest.find('/').unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    let (host, port) = split_port(authority);
    if port.is_some_and(|port| port.parse::<u16>().map_or(true, |port| port == 0)) {
        return Err(wrong("has no valid port"));
    }
    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let right = match bracketed {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => host.parse::<std::net::Ipv4Addr>().is_ok() || HostName::parse(host).is_ok(),
    };
    if right {
        Ok((path, authority))
    } else {
        Err(wrong("has no valid host"))
    }
}

fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (authority, None),
    }
}
