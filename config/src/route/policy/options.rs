//! The table of route options. Files, schemas, the registry's API and records, and `explain` all follow from it.

use std::convert::identity;
use std::time::Duration;

use serde_json::{Value, json};

use crate::limits::{MAX_LIMIT, body_size};
use crate::net::kinds::{DurationKind, duration};
use crate::net::{DAY, SECOND, YEAR, format_duration, format_size};
use crate::reader::kinds::{Integer, integer, mapping};
use crate::reader::{Fields, Mapping};
use crate::route::address_list::Addresses;
use crate::route::{AddressList, HeaderRules};
use crate::router::{Limits, Timeouts};

/// `read` is the option's kind of field, and `write` its inverse. `merge` gets the values of the sources that set the
/// option, at least one. `passthrough` says whether the option applies to a connection that is not decrypted.
macro_rules! options {
    ($(
        #[doc = $about:literal]
        $name:ident: $type:ty {
            read: $read:expr, write: $write:path, merge: $merge:path, passthrough: $passthrough:literal
        }
    )*) => {
        /// The values of a [`RoutePolicy`](super::RoutePolicy).
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct RouteOptions {
            $(#[doc = $about] pub $name: Option<$type>,)*
        }

        impl RouteOptions {
            /// No option is set.
            pub const NONE: Self = Self { $($name: None,)* };
            /// The name of every option.
            pub const NAMES: &[&str] = &[$(stringify!($name)),*];

            /// The options that are set, as a file has them.
            pub fn entries(&self) -> impl Iterator<Item = (&'static str, Value)> {
                [$(self.$name.as_ref().map(|it| (stringify!($name), json!($write(it))))),*].into_iter().flatten()
            }

            /// The options that are set and cannot apply to a passthrough route.
            pub fn http_only(&self) -> impl Iterator<Item = &'static str> {
                [$(self.$name.as_ref().filter(|_| !$passthrough).map(|_| stringify!($name))),*].into_iter().flatten()
            }

            /// The names of the options that apply to a passthrough route too.
            #[must_use]
            pub fn names_for_passthrough() -> Vec<&'static str> {
                [$($passthrough.then_some(stringify!($name))),*].into_iter().flatten().collect()
            }

            /// Only the options that apply to a passthrough route too.
            #[must_use]
            pub fn without_http_only(&self) -> Self {
                Self { $($name: self.$name.clone().filter(|_| $passthrough),)* }
            }

            pub(super) fn merged(sources: &[&Self]) -> Self {
                Self {
                    $($name: {
                        let mut values: Vec<_> = sources.iter().filter_map(|it| it.$name.as_ref()).collect();
                        // The instances of a cluster usually agree.
                        values.dedup();
                        (!values.is_empty()).then(|| $merge(&values))
                    },)*
                }
            }
        }

        impl Mapping for RouteOptions {
            fn fields(f: &mut Fields<'_>) -> Option<Self> {
                $(let $name = f.optional(stringify!($name), $about.trim_start(), $read);)*
                Some(Self { $($name: $name?,)* })
            }
        }
    };
}

options! {
    /// Client addresses or CIDR ranges that may use the route, 1 to 256. Default: all clients.
    allow: AddressList {
        read: Addresses, write: AddressList::written, merge: AddressList::intersection, passthrough: true
    }
    /// Client addresses or CIDR ranges that may not use the route, even if `allow` has them, 1 to 256.
    deny: AddressList {
        read: Addresses, write: AddressList::written, merge: AddressList::union, passthrough: true
    }
    /// Requests per second from one client address, after a burst. Over the limit: 429.
    client_requests_per_second: u64 {
        read: limit(), write: identity, merge: lowest, passthrough: true
    }
    /// Requests that one client address may send at once. Default: 20 times the rate, up to 500, and at least the rate.
    client_request_burst: u64 {
        read: limit(), write: identity, merge: lowest, passthrough: true
    }
    /// Requests in flight, WebSockets and passthrough connections from one client address. Over the limit: 429.
    client_connections: u64 {
        read: limit(), write: identity, merge: lowest, passthrough: true
    }
    /// Length of the IPv6 prefix that counts as one client address. Default: 64.
    client_ipv6_prefix: u64 {
        read: integer(32..=128), write: identity, merge: lowest, passthrough: true
    }
    /// How long browsers must use only HTTPS for the host (Strict-Transport-Security), up to 2y. 0 clears it.
    hsts: Duration {
        read: duration().within(SECOND, 2 * YEAR).or_zero(), write: format_duration, merge: lowest, passthrough: false
    }
    /// Changes to the headers of requests.
    request_headers: HeaderRules {
        read: mapping::<HeaderRules>(), write: identity, merge: first, passthrough: false
    }
    /// Changes to the headers of the endpoints' responses.
    response_headers: HeaderRules {
        read: mapping::<HeaderRules>(), write: identity, merge: first, passthrough: false
    }
    /// Maximum size of a request body, up to the router's `limits.max_body_size`. Over the limit: 413.
    max_body_size: u64 {
        read: body_size(), write: format_size, merge: lowest, passthrough: false
    }
    /// Timeout from the end of the request to the response headers, up to the router's `timeouts.response_head`.
    response_head_timeout: Duration {
        read: timeout(), write: format_duration, merge: lowest, passthrough: false
    }
    /// How long the endpoint may send nothing in a response body, up to the router's `timeouts.response_idle`.
    response_idle_timeout: Duration {
        read: timeout(), write: format_duration, merge: lowest, passthrough: false
    }
    /// How long a body transfer may make no progress, up to the router's `timeouts.body_idle`.
    body_idle_timeout: Duration {
        read: timeout(), write: format_duration, merge: lowest, passthrough: false
    }
    /// Idle timeout of an upgraded or passthrough connection, up to the router's `timeouts.upgraded_idle`.
    upgraded_idle_timeout: Duration {
        read: timeout(), write: format_duration, merge: lowest, passthrough: true
    }
}

impl RouteOptions {
    /// The route's timeouts. It can shorten the operator's, but not extend them.
    #[must_use]
    pub fn timeouts(&self, operator: &Timeouts) -> Timeouts {
        // The operator's 0 is no timeout.
        let shorter = |own: Option<Duration>, bound: Duration| {
            own.filter(|it| bound.is_zero() || *it < bound)
                .unwrap_or(bound)
        };
        Timeouts {
            response_head: shorter(self.response_head_timeout, operator.response_head),
            response_idle: shorter(self.response_idle_timeout, operator.response_idle),
            body_idle: shorter(self.body_idle_timeout, operator.body_idle),
            upgraded_idle: shorter(self.upgraded_idle_timeout, operator.upgraded_idle),
            ..operator.clone()
        }
    }

    /// The size of the largest request body that both the route and the operator allow.
    #[must_use]
    #[inline]
    pub fn body_limit(&self, operator: &Limits) -> u64 {
        let [own, bound] =
            [self.max_body_size, operator.max_body_size].map(|it| it.unwrap_or(u64::MAX));
        own.min(bound)
    }

    /// The options that exceed the operator's bounds, each with the value that applies instead.
    #[must_use]
    pub fn capped(&self, timeouts: &Timeouts, limits: &Limits) -> Vec<(&'static str, String)> {
        let (timeouts, body) = (self.timeouts(timeouts), self.body_limit(limits));
        let mut capped = Vec::new();
        for (name, own, applied) in [
            (
                "response_head_timeout",
                self.response_head_timeout,
                timeouts.response_head,
            ),
            (
                "response_idle_timeout",
                self.response_idle_timeout,
                timeouts.response_idle,
            ),
            (
                "body_idle_timeout",
                self.body_idle_timeout,
                timeouts.body_idle,
            ),
            (
                "upgraded_idle_timeout",
                self.upgraded_idle_timeout,
                timeouts.upgraded_idle,
            ),
        ] {
            if own > Some(applied) {
                capped.push((name, format_duration(&applied)));
            }
        }
        if self.max_body_size > Some(body) {
            capped.push(("max_body_size", format_size(&body)));
        }
        capped
    }
}

fn limit() -> Integer {
    integer(1..=MAX_LIMIT.into())
}

fn timeout() -> DurationKind {
    duration().usually(SECOND, DAY)
}

fn lowest<T: Copy + Ord>(values: &[&T]) -> T {
    values.iter().fold(*values[0], |low, it| low.min(**it))
}

fn first<T: Clone>(values: &[&T]) -> T {
    values[0].clone()
}
