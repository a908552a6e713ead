//! The client's address, as a trusted CDN reports it. Pure.

use std::net::IpAddr;

use config::router::TrustedCdn;

use super::respond::Answer;

/// The address that `peer` reports in `fields`; `None` if it is no trusted CDN or reports none.
///
/// Only the last entry counts: the client may have written those before it.
pub(crate) fn reported_client<'a>(
    cdns: &[TrustedCdn],
    peer: IpAddr,
    fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<Option<IpAddr>, Answer> {
    let Some(cdn) = cdns.iter().find(|it| it.addresses.contains(peer)) else {
        return Ok(None);
    };
    let named = fields.filter(|(name, _)| name.eq_ignore_ascii_case(cdn.header.as_bytes()));
    let invalid = Answer::new(400, "invalid-client-address");
    named
        .last()
        .map(|(_, value)| last_address(value, &cdn.header).ok_or(invalid))
        .transpose()
}

fn last_address(list: &[u8], header: &str) -> Option<IpAddr> {
    let last = list.rsplit(|it| *it == b',').next()?;
    let last = std::str::from_utf8(last.trim_ascii()).ok()?;
    let bare = |text: &str| {
        let inner = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        inner.unwrap_or(text).parse::<IpAddr>().ok()
    };
    let with_port = || {
        let (address, port) = last.rsplit_once(':')?;
        port.parse::<u16>().ok().and(bare(address))
    };
    let address = match header {
        // It always has a port and no brackets, so a short port looks like the end of an IPv6 address.
        "cloudfront-viewer-address" => with_port(),
        _ => bare(last).or_else(with_port),
    };
    Some(address?.to_canonical())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use config::route::AddressList;
    use proptest::prelude::*;

    use super::*;

    fn reported(peer: [u8; 4], values: &[&[u8]]) -> Result<Option<IpAddr>, Answer> {
        let cdn = TrustedCdn {
            addresses: AddressList::new(&["192.0.2.0/24".parse().unwrap()]),
            header: "x-forwarded-for".into(),
        };
        reported_client(
            &[cdn],
            peer.into(),
            values.iter().map(|it| (&b"X-Forwarded-For"[..], *it)),
        )
    }

    proptest! {
        #[test]
        fn only_the_last_entry_from_a_cdn_counts(earlier: Vec<u8>, client: IpAddr, port: Option<u16>) {
            let entry = port.map_or(client.to_string(), |it| SocketAddr::new(client, it).to_string());
            let list = [&earlier[..], &b", "[..], entry.as_bytes()].concat();
            let values = [&earlier[..], &list[..]];
            prop_assert_eq!(reported([192, 0, 2, 1], &values), Ok(Some(client.to_canonical())));
            prop_assert_eq!(reported([198, 51, 100, 1], &values), Ok(None));
        }
    }

    #[test]
    fn the_header_may_be_absent_but_not_invalid() {
        assert_eq!(reported([192, 0, 2, 1], &[]), Ok(None));
        for value in ["", "unknown", "10.0.0.1,", "10.0.0.0/8"] {
            reported([192, 0, 2, 1], &[value.as_bytes()]).unwrap_err();
        }
    }

    #[test]
    fn brackets_and_ports_are_optional() {
        for (header, value) in [
            ("x-real-ip", "[2001:db8::1]"),
            ("x-real-ip", "2001:db8:0:0:0:0:0:1:443"),
            ("cloudfront-viewer-address", "2001:db8::1:46532"),
            ("cloudfront-viewer-address", "2001:db8::1:4653"),
        ] {
            assert_eq!(
                last_address(value.as_bytes(), header),
                "2001:db8::1".parse().ok(),
                "{value}"
            );
        }
    }
}
