//! `trusted_cdns`: proxies that report the client's address in a header.

use crate::error::InvalidValue;
use crate::net::kinds::ip_range;
use crate::reader::declare_mapping;
use crate::reader::kinds::{list, text};
use crate::route::AddressList;
use crate::route::header_rules::{NAME_PATTERN, header_name};

declare_mapping! {
    /// A CDN, or another HTTP proxy in front of the router.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct TrustedCdn {
        /// The addresses or ranges that the CDN connects from.
        pub addresses: AddressList = required(list(ip_range()).of_length(1..=usize::MAX)) => AddressList::new(&addresses?),
        /// The header in which it sends the client's address. Of a list, the last entry counts.
        pub header: String = required(text("a header name", Some(NAME_PATTERN), header_name)),
    }
    check(f) {
        if addresses.iter().flatten().any(|it| it.prefix() == 0) {
            let reason = InvalidValue::new("would let every client choose its own address");
            f.refuse("addresses", reason.help("list only the CDN's ranges"));
        }
        if header.as_deref() == Some("forwarded") {
            let reason = InvalidValue::new("`Forwarded` is not a list of addresses");
            f.refuse("header", reason.help("use `X-Forwarded-For`"));
        }
    }
}
