//! `X-Request-Id` and W3C `traceparent` (<https://www.w3.org/TR/trace-context/>).

use config::router::Tracing;

const REQUEST_ID: &str = "x-request-id";
const TRACEPARENT: &str = "traceparent";
const TRACESTATE: &str = "tracestate";

/// The longest request ID that a trusted proxy may send.
const LONGEST_ID: usize = 128;

/// A trace ID, a parent ID, and a number that decides on sampling.
pub(crate) type Random = [u8; 16 + 8 + 4];

/// The identifiers of one request.
#[derive(Debug)]
pub(crate) struct Ids {
    pub(crate) request_id: Option<String>,
    pub(crate) traceparent: Option<String>,
    /// The trace starts here, so a `tracestate` belongs to another one.
    is_new_trace: bool,
}

/// Random bytes for [`Ids::new`].
pub(crate) fn random() -> Random {
    let mut bytes = Random::default();
    aws_lc_rs::rand::fill(&mut bytes).expect("AWS-LC aborts rather than fail");
    bytes
}

impl Ids {
    /// `None` if the settings ask for neither. A value among `fields` is kept if the peer is a trusted proxy, and the
    /// value is valid and occurs once.
    pub(crate) fn new<'a>(
        settings: Tracing,
        is_trusted: bool,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        random: impl FnOnce() -> Random,
    ) -> Option<Self> {
        if !settings.request_id && !settings.traceparent {
            return None;
        }
        let fields: Vec<_> = fields.take_while(|_| is_trusted).collect();
        let received = |name: &str| {
            let named = |it: &&(&[u8], &[u8])| it.0.eq_ignore_ascii_case(name.as_bytes());
            let mut found = fields.iter().filter(named);
            let (_, value) = found.next().filter(|_| found.next().is_none())?;
            std::str::from_utf8(value).ok()
        };
        let request_id = received(REQUEST_ID).filter(|it| is_request_id(it));
        let parent = received(TRACEPARENT).and_then(traceparent);
        let [trace @ .., a, b, c, d] = random();
        let (trace_id, parent_id) = (hex::encode(&trace[..16]), hex::encode(&trace[16..]));
        let is_sampled = u32::from_le_bytes([a, b, c, d]) % 100 < settings.sample_percent.into();
        let new_trace = || format!("00-{trace_id}-{parent_id}-0{}", u8::from(is_sampled));
        Some(Self {
            is_new_trace: settings.traceparent && parent.is_none(),
            traceparent: settings
                .traceparent
                .then(|| parent.unwrap_or_else(new_trace)),
            request_id: settings
                .request_id
                .then(|| request_id.unwrap_or(&trace_id).to_owned()),
        })
    }

    /// The headers to add.
    pub(super) fn added(&self) -> impl Iterator<Item = (&str, &str)> {
        let request_id = self.request_id.as_deref().map(|it| (REQUEST_ID, it));
        let traceparent = self.traceparent.as_deref().map(|it| (TRACEPARENT, it));
        request_id.into_iter().chain(traceparent)
    }

    /// The names of the headers to remove before that.
    pub(super) fn removed(&self) -> impl Iterator<Item = &str> {
        self.added()
            .map(|(name, _)| name)
            .chain(self.is_new_trace.then_some(TRACESTATE))
    }
}

fn is_request_id(text: &str) -> bool {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"-_.:=+/@".contains(&it);
    (1..=LONGEST_ID).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// A valid `traceparent` as version 00. A later version may have more parts (section 3.2.4).
fn traceparent(text: &str) -> Option<String> {
    let mut parts = text.split('-');
    let mut part = |length| {
        let is_hex = |it: u8| matches!(it, b'0'..=b'9' | b'a'..=b'f');
        let part = parts.next();
        part.filter(|it| it.len() == length && it.bytes().all(is_hex))
    };
    let (version, trace_id, parent_id, flags) = (part(2)?, part(32)?, part(16)?, part(2)?);
    let is_zero = |id: &str| id.bytes().all(|it| it == b'0');
    let is_invalid = version == "ff"
        || (version == "00" && parts.next().is_some())
        || is_zero(trace_id)
        || is_zero(parent_id);
    (!is_invalid).then(|| format!("00-{trace_id}-{parent_id}-{flags}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use bytes::BytesMut;

    use super::*;
    use crate::forward::{Edits, Message};

    const BOTH: Tracing = Tracing {
        request_id: true,
        traceparent: true,
        sample_percent: 100,
    };
    const THEIRS: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00";
    const OUR_ID: &str = "abababababababababababababababab";
    const OURS: &str = "00-abababababababababababababababab-abababababababab-01";

    fn ids(settings: Tracing, is_trusted: bool, fields: &[(&str, &str)]) -> Ids {
        let fields = fields.iter().map(|it| (it.0.as_bytes(), it.1.as_bytes()));
        Ids::new(settings, is_trusted, fields, || [0xab; 28]).unwrap()
    }

    fn values(is_trusted: bool, fields: &[(&str, &str)]) -> [String; 2] {
        let ids = ids(BOTH, is_trusted, fields);
        [ids.request_id, ids.traceparent].map(Option::unwrap)
    }

    #[test]
    fn only_valid_single_values_of_a_trusted_proxy_are_kept() {
        let sent = [("X-Request-ID", "lb-7"), ("TraceParent", THEIRS)];
        assert_eq!(values(true, &sent), ["lb-7", THEIRS]);
        assert_eq!(values(false, &sent), [OUR_ID, OURS]);
        assert_eq!(values(true, &sent.repeat(2)), [OUR_ID, OURS]);
        let later = format!("01{}-more", &THEIRS[2..]);
        assert_eq!(values(true, &[(TRACEPARENT, &later)])[1], THEIRS);
        for (id, parent) in [
            ("", THEIRS.to_uppercase()),
            ("a b", format!("ff{}", &THEIRS[2..])),
            ("\"", format!("{THEIRS}-more")),
            ("é", THEIRS.replace("00f067aa0ba902b7", &"0".repeat(16))),
            (&"a".repeat(129), THEIRS[..54].to_owned()),
        ] {
            let sent = [(REQUEST_ID, id), (TRACEPARENT, &parent)];
            assert_eq!(values(true, &sent), [OUR_ID, OURS], "{sent:?}");
        }
    }

    #[test]
    fn the_sampled_flag_follows_the_percentage() {
        // 0xabababab is 39 modulo 100.
        for (sample_percent, flags) in [(0, "-00"), (39, "-00"), (40, "-01")] {
            let settings = Tracing {
                sample_percent,
                ..BOTH
            };
            let parent = ids(settings, false, &[]).traceparent.unwrap();
            assert!(parent.ends_with(flags), "{sample_percent}: {parent}");
        }
    }

    #[test]
    fn a_head_loses_only_the_fields_that_are_replaced() {
        let written = |settings| {
            let mut out = BytesMut::from(
                "before\r\n\r\nHTTP/1.1 200 OK\r\nX_Request_Id: a\r\nA: b\r\ntracestate: c\r\n\r\ntraceparent: body",
            );
            let edits = Edits {
                ids: Some(ids(settings, false, &[]).into()),
                ..Edits::default()
            };
            edits.apply_to_head(Message::Request, &mut out, 10);
            String::from_utf8(out.to_vec()).unwrap()
        };
        let expected = |fields: String| {
            format!("before\r\n\r\nHTTP/1.1 200 OK\r\nA: b\r\n{fields}\r\n\r\ntraceparent: body")
        };
        let both = format!("x-request-id: {OUR_ID}\r\ntraceparent: {OURS}");
        assert_eq!(written(BOTH), expected(both));
        let only_id = Tracing {
            traceparent: false,
            ..BOTH
        };
        let kept = format!("tracestate: c\r\nx-request-id: {OUR_ID}");
        assert_eq!(written(only_id), expected(kept));
    }

    proptest! {
        #[test]
        fn a_damaged_traceparent_never_yields_an_invalid_one(at in 0..55_usize, damage in "(?s).{0,3}") {
            let sent = format!("{}{damage}{}", &THEIRS[..at], &THEIRS[at + 1..]);
            let [_, parent] = values(true, &[(TRACEPARENT, &sent)]);
            prop_assert!(parent.len() == 55 && parent.bytes().all(|it| it == b'-' || it.is_ascii_hexdigit()));
        }
    }
}
