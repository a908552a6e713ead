//! Changes to a head after it is written, so that a request without identifiers or header rules does not look for any.

use std::rc::Rc;

use bytes::BytesMut;
use config::route::{HeaderRules, RoutePolicy};
use http::header::Entry;
use http::{HeaderMap, HeaderName, HeaderValue};

use super::cookies::{self, SET_COOKIE};
use super::ids::Ids;
use crate::route::SharedDomains;
use crate::wire::http1::rewrite::FieldSink;

const HSTS: &str = "strict-transport-security";
const ALT_SVC: &str = "alt-svc";

/// What is changed in the heads of one request and its response.
#[derive(Clone, Default)]
pub(crate) struct Edits {
    pub(crate) ids: Option<Rc<Ids>>,
    pub(crate) policy: RoutePolicy,
    pub(crate) alt_svc: Option<AltSvc>,
    /// Present if the response sets a cookie for one of them.
    pub(crate) shared_domains: Option<SharedDomains>,
}

/// What replaces an endpoint's `Alt-Svc`.
#[derive(Clone, Copy)]
pub(crate) enum AltSvc {
    Remove,
    /// HTTP/3 on this port.
    Advertise(u16),
}

/// Which head is changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Message {
    Request,
    /// An endpoint's final response.
    Response,
    /// An endpoint's 101. It gets no identifiers.
    Switch,
    /// The router's own response. A tenant's rules do not apply to the operator's pages.
    Error,
}

impl Edits {
    /// Whether a policy changes any head.
    pub(super) fn are_needed_for(policy: &RoutePolicy) -> bool {
        policy.hsts.is_some()
            || policy.request_headers.is_some()
            || policy.response_headers.is_some()
    }

    /// Changes the HTTP/1 message that the router has written into `out` from `start` on.
    pub(crate) fn apply_to_head(&self, message: Message, out: &mut BytesMut, start: usize) {
        let mut changes = self.of(message);
        if changes.removed().next().is_none() && self.shared_domains.is_none() {
            return;
        }
        let Some(length) = memchr::memmem::find(&out[start..], b"\r\n\r\n") else {
            return;
        };
        let written = out[start..].to_vec();
        let (head, rest) = written.split_at(length + 2);
        out.truncate(start);
        // The first line has a space before any colon, so no name matches it.
        for line in head.split_inclusive(|it| *it == b'\n') {
            let name = line.split(|it| *it == b':').next().unwrap_or_default();
            if let Some(domains) = &self.shared_domains
                && name.eq_ignore_ascii_case(SET_COOKIE.as_bytes())
                && !changes.removes(name)
            {
                let cookie = line[name.len() + 1..].trim_ascii();
                out.field(name, &cookies::host_only(cookie, domains));
            } else if !changes.removes(name) {
                out.extend_from_slice(line);
            } else if name.eq_ignore_ascii_case(HSTS.as_bytes()) {
                changes.keep_hsts_directives(&line[name.len() + 1..]);
            }
        }
        for (name, value) in changes.added() {
            out.field(name.as_bytes(), value.as_bytes());
        }
        out.extend_from_slice(rest);
    }

    /// Changes the fields of an HTTP/2 message.
    pub(crate) fn apply_to_map(&self, message: Message, map: &mut HeaderMap) {
        let mut changes = self.of(message);
        for value in map.get_all(HSTS) {
            changes.keep_hsts_directives(value.as_bytes());
        }
        if let (Some(domains), Ok(Entry::Occupied(mut all))) =
            (&self.shared_domains, map.try_entry(SET_COOKIE))
        {
            for cookie in all.iter_mut() {
                let host_only = cookies::host_only(cookie.as_bytes(), domains);
                *cookie = HeaderValue::from_bytes(host_only.trim_ascii())
                    .expect("it has only bytes of a valid value");
            }
        }
        let removed = map.keys().filter(|it| changes.removes(it.as_ref()));
        for name in removed.cloned().collect::<Vec<_>>() {
            map.remove(name);
        }
        for (name, value) in changes.added() {
            let name = HeaderName::try_from(name).expect("names are short tokens");
            map.insert(
                name,
                HeaderValue::from_str(value).expect("values are printable ASCII"),
            );
        }
    }

    fn of(&self, message: Message) -> Changes<'_> {
        let hsts = self.policy.hsts.filter(|_| message != Message::Request);
        let rules = self.policy.response_headers.as_ref();
        // A route's own rule for the header wins.
        let alt_svc = self
            .alt_svc
            .filter(|_| !rules.is_some_and(|it| it.removed().any(|name| name == ALT_SVC)));
        Changes {
            removes_alt_svc: alt_svc.is_some(),
            alt_svc: match alt_svc {
                Some(AltSvc::Advertise(port)) => Some(format!("h3=\":{port}\"; ma=86400")),
                _ => None,
            },
            ids: self.ids.as_deref().filter(|_| message != Message::Switch),
            rules: match message {
                Message::Request => self.policy.request_headers.as_ref(),
                Message::Response | Message::Switch => self.policy.response_headers.as_ref(),
                Message::Error => None,
            },
            // The router adds no `includeSubDomains`: names below the host may belong to other tenants.
            hsts: hsts.map(|it| format!("max-age={}", it.as_secs())),
        }
    }
}

/// The edits of one message.
struct Changes<'a> {
    ids: Option<&'a Ids>,
    rules: Option<&'a HeaderRules>,
    hsts: Option<String>,
    removes_alt_svc: bool,
    alt_svc: Option<String>,
}

impl Changes<'_> {
    /// Carries over the directives of the endpoint's own header, unless a rule removes that header.
    fn keep_hsts_directives(&mut self, value: &[u8]) {
        let Some(hsts) = &mut self.hsts else {
            return;
        };
        if self
            .rules
            .is_some_and(|rules| rules.removed().any(|it| it == HSTS))
        {
            return;
        }
        for directive in ["includeSubDomains", "preload"] {
            let mut sent = value.split(|it| *it == b';').map(<[u8]>::trim_ascii);
            if sent.any(|it| it.eq_ignore_ascii_case(directive.as_bytes()))
                && !hsts.contains(directive)
            {
                hsts.extend(["; ", directive]);
            }
        }
    }

    fn added(&self) -> impl Iterator<Item = (&str, &str)> {
        let ids = self.ids.into_iter().flat_map(Ids::added);
        let rules = self.rules.into_iter().flat_map(HeaderRules::added);
        ids.chain(rules)
            .chain(self.hsts.as_deref().map(|it| (HSTS, it)))
            .chain(self.alt_svc.as_deref().map(|it| (ALT_SVC, it)))
    }

    fn removed(&self) -> impl Iterator<Item = &str> {
        let ids = self.ids.into_iter().flat_map(Ids::removed);
        let rules = self.rules.into_iter().flat_map(HeaderRules::removed);
        ids.chain(rules)
            .chain(self.hsts.as_ref().map(|_| HSTS))
            .chain(self.removes_alt_svc.then_some(ALT_SVC))
    }

    /// An underscore counts as a hyphen, as it does for the forwarding fields.
    fn removes(&self, name: &[u8]) -> bool {
        let folded = |it: &u8| match it {
            b'_' => b'-',
            _ => it.to_ascii_lowercase(),
        };
        self.removed()
            .any(|it| it.len() == name.len() && name.iter().map(folded).eq(it.bytes()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn hsts_keeps_the_directives_of_the_endpoint() {
        for (sent, removed, expected) in [
            ("max-age=5", "server", "max-age=60"),
            (
                "PRELOAD;max-age=5; includesubdomains",
                "server",
                "max-age=60; includeSubDomains; preload",
            ),
            ("max-age=5; includeSubDomains", HSTS, "max-age=60"),
        ] {
            let options = json!({"hsts": "1m", "response_headers": {"remove": [removed]}});
            let edits = Edits {
                policy: RoutePolicy::from_json(&options).unwrap(),
                ..Edits::default()
            };
            let text = |value| format!("HTTP/1.1 200 OK\r\n{HSTS}: {value}\r\n\r\n");
            let (mut head, mut map) = (BytesMut::from(&*text(sent)), HeaderMap::new());
            map.field(HSTS.as_bytes(), sent.as_bytes());
            edits.apply_to_head(Message::Response, &mut head, 0);
            edits.apply_to_map(Message::Response, &mut map);
            assert_eq!(head, text(expected));
            assert_eq!(map[HSTS], expected);
        }
    }

    proptest! {
        #[test]
        fn both_protocols_get_the_same_headers(
            fields in prop::collection::vec(("[abAB][-_][ab]", "[a-z:]{1,4}"), 0..8),
            value in "[!-~]([ -~]{0,9}[!-~])?",
        ) {
            let options = json!({"hsts": "1m", "response_headers": {"set": {"A-a": value}, "remove": ["b-B"]}});
            let edits = Edits { policy: RoutePolicy::from_json(&options).unwrap(), ..Edits::default() };
            let (mut head, mut map) = (BytesMut::from("HTTP/1.1 200 OK\r\n"), HeaderMap::new());
            let mut expected = (head.clone(), map.clone());
            let mut expect = |name: &str, value: &str| {
                expected.0.field(name.as_bytes(), value.as_bytes());
                expected.1.field(name.as_bytes(), value.as_bytes());
            };
            for (name, value) in &fields {
                head.field(name.as_bytes(), value.as_bytes());
                map.field(name.as_bytes(), value.as_bytes());
                if !name[..1].eq_ignore_ascii_case(&name[2..]) {
                    expect(name, value);
                }
            }
            expect("a-a", &value);
            expect(HSTS, "max-age=60");
            for message in [&mut head, &mut expected.0] {
                message.extend_from_slice(b"\r\nb-b: body\r\n\r\n");
            }
            edits.apply_to_head(Message::Response, &mut head, 0);
            edits.apply_to_map(Message::Response, &mut map);
            prop_assert_eq!((head, map), expected);
        }
    }
}
