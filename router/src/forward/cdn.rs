//! The client's address, as a trusted CDN reports it. Pure.

use std::net::IpAddr;

use config::router::TrustedCdn;

use super::respond::Answer;

/// The address that `peer` reports in `fields`; `None` if it is no trusted CDN or reports none.
///
/// The last entry that is not itself a CDN with this header counts: the client may have written those before it.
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
    // A CDN with another header does not vouch for this one.
    let is_trusted = |address| {
        cdns.iter()
            .any(|it| it.header == cdn.header && it.addresses.contains(address))
    };
    let mut client = None;
    for (_, list) in named {
        let mut address = None;
        for entry in list.rsplit(|it| *it == b',') {
            address = parse_address(entry, &cdn.header);
            if !address.is_some_and(is_trusted) {
                break;
            }
        }
        if client.is_none() || !address.is_some_and(is_trusted) {
            client = Some(address.ok_or(invalid));
        }
    }
    client.transpose()
}

fn parse_address(entry: &[u8], header: &str) -> Option<IpAddr> {
    let entry = std::str::from_utf8(entry.trim_ascii()).ok()?;
    let bare = |text: &str| {
        let inner = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        inner.unwrap_or(text).parse::<IpAddr>().ok()
    };
    let with_port = || {
        let (address, port) = entry.rsplit_once(':')?;
        port.parse::<u16>().ok().and(bare(address))
    };
    let address = match header {
        // It always has a port and no brackets, so a short port looks like the end of an IPv6 address.
        "cloudfront-viewer-address" => with_port(),
        _ => bare(entry).or_else(with_port),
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
        let cdn = |range: &str, header: &str| TrustedCdn {
            addresses: AddressList::new(&[range.parse().unwrap()]),
            header: header.into(),
        };
        reported_client(
            &[
                cdn("192.0.2.0/24", "x-forwarded-for"),
                cdn("10.1.0.0/16", "x-forwarded-for"),
                cdn("10.2.0.0/16", "x-real-ip"),
            ],
            peer.into(),
            values.iter().map(|it| (&b"X-Forwarded-For"[..], *it)),
        )
    }

    proptest! {
        #[test]
        fn entries_before_the_client_do_not_count(earlier: Vec<u8>, client: IpAddr, port: Option<u16>) {
            prop_assume!(!["192.0.2.", "10.1."].iter().any(|it| client.to_string().contains(it)));
            let entry = port.map_or(client.to_string(), |it| SocketAddr::new(client, it).to_string());
            let list = [&earlier[..], &b", "[..], entry.as_bytes()].concat();
            let values = [&earlier[..], &list[..]];
            prop_assert_eq!(reported([192, 0, 2, 1], &values), Ok(Some(client.to_canonical())));
            prop_assert_eq!(reported([198, 51, 100, 1], &values), Ok(None));
        }
    }

    #[test]
    fn proxies_with_the_same_header_are_skipped_from_the_right() {
        for (list, client) in [
            ("forged, 203.0.113.5, 10.1.0.1, 192.0.2.7", "203.0.113.5"),
            ("10.1.0.1, 203.0.113.5", "203.0.113.5"),
            ("203.0.113.5, 10.2.0.1", "10.2.0.1"),
            ("10.1.0.1, 192.0.2.7", "10.1.0.1"),
        ] {
            for lines in 1..=4 {
                let values = Vec::from_iter(list.splitn(lines, ',').map(str::as_bytes));
                assert_eq!(
                    reported([192, 0, 2, 1], &values),
                    Ok(client.parse().ok()),
                    "{list}"
                );
            }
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
                parse_address(value.as_bytes(), header),
                "2001:db8::1".parse().ok(),
                "{value}"
            );
        }
    }
}
