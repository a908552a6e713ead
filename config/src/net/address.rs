//! IP addresses in files and flags. An error says what was written instead.

use std::net::{IpAddr, SocketAddr};

use super::HostName;
use crate::error::{InvalidValue, quoted};

/// Parses an address without a port. Mapped IPv4 addresses become IPv4 ones.
///
/// # Errors
/// If the text is anything else.
pub fn parse_ip_address(text: &str) -> Result<IpAddr, InvalidValue> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(address.to_canonical());
    }
    let help = advice(text)
        .unwrap_or("write for example `10.0.0.1` or \"fd00::1\", without a port or brackets");
    Err(InvalidValue::new(format!("{} is not an address", quoted(text))).help(help))
}

/// Parses an address with a port other than 0.
///
/// # Errors
/// If the text is anything else.
pub fn parse_socket_address(text: &str) -> Result<SocketAddr, InvalidValue> {
    let help = match text.parse::<SocketAddr>() {
        Ok(address) if address.port() == 0 => "port 0 is not allowed".to_owned(),
        Ok(mut address) => {
            // Keeps the scope of a link-local IPv6 address.
            address.set_ip(address.ip().to_canonical());
            return Ok(address);
        }
        Err(_) => socket_advice(text),
    };
    Err(InvalidValue::new(format!("{} is not an address with a port", quoted(text))).help(help))
}

fn socket_advice(text: &str) -> String {
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    if is_address(text) {
        "add the port: `10.0.0.1:443`, or \"[fd00::1]:443\" for IPv6".to_owned()
    } else if let ("" | "*", Ok(port)) = (host, port.parse::<u16>()) {
        format!(
            "add the address: `127.0.0.1:{port}` for this machine, or `0.0.0.0:{port}` to listen on all interfaces"
        )
    } else if let Some(advice) = advice(text) {
        advice.to_owned()
    } else if is_address(host) && port.parse::<u16>().is_err() {
        "the port must be a number from 1 to 65535".to_owned()
    } else {
        "write for example `10.0.0.1:443` or \"[fd00::1]:443\"".to_owned()
    }
}

/// The advice for the mistakes that are made with every kind of address.
pub(super) fn advice(text: &str) -> Option<&'static str> {
    let host = text.rsplit_once(':').map_or(text, |it| it.0);
    let follows_address = |separator| {
        text.split_once(separator)
            .is_some_and(|it| is_address(it.0.trim()))
    };
    let has_leading_zero = |it: &str| it.len() > 1 && it.starts_with('0');
    Some(if text.contains("://") {
        "write the address alone, not a URL with a scheme"
    } else if text.contains('@') {
        "write the address without a user; a host's SSH user belongs in `ssh.user`"
    } else if follows_address('-') {
        "FIRST-LAST is not supported: list the addresses, or use CIDR notation where ranges are allowed"
    } else if text.contains([',', ';', ' ']) {
        "write one address, without spaces or commas; in a list, each is an item of its own"
    } else if follows_address('/') {
        "a single address is expected here, not a range: remove the prefix length"
    } else if host.eq_ignore_ascii_case("localhost") {
        "write an address, not a name: localhost is 127.0.0.1"
    } else if HostName::parse(host).is_ok() {
        "write an address, not a name: names are not resolved"
    } else if host.split('.').any(has_leading_zero) {
        "remove the leading zeros, which some tools read as octal"
    } else {
        return None;
    })
}

fn is_address(text: &str) -> bool {
    text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}
