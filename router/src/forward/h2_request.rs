//! What a request of HTTP/2 or HTTP/3 says, checked. RFC 9113, section 8 says what it may look like; what the
//! h2 crate and `http3` do not refuse themselves is refused here, since an endpoint reads it as HTTP/1.1.

use bytes::BytesMut;
use http::header::{EXPECT, HOST, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use super::raw_paths::RawPath;
use super::respond::Answer;
use crate::observe::access_log::RequestLine;
use crate::wire::http1::head::{Framing, declared_length};
use crate::wire::http1::host::HostPort;
use crate::wire::http1::rewrite::{self, Forwarding};
use crate::wire::http1::target::is_target;
use crate::wire::priority::Priority;

/// The host a request is for: `:authority`, or Host where that is absent. Both must agree (RFC
/// 9113, section 8.3.1).
pub(crate) fn authority(parts: &Parts) -> Result<HostPort<'_>, Answer> {
    if parts.method == Method::CONNECT || parts.method == Method::TRACE {
        return Err(Answer::new(405, "method-not-allowed"));
    }
    let mut hosts = parts.headers.get_all(HOST).iter();
    let host = hosts.next().map(HeaderValue::as_bytes);
    if hosts.next().is_some() {
        return Err(Answer::new(400, "repeated-host"));
    }
    let pseudo = parts.uri.authority().map(|a| a.as_str().as_bytes());
    let parse = |text| HostPort::parse(text).ok_or(Answer::new(400, "invalid-host"));
    match (pseudo, host) {
        (Some(pseudo), Some(host)) => {
            let (pseudo, host) = (parse(pseudo)?, parse(host)?);
            if !pseudo.is_same_as(&host) {
                return Err(Answer::new(400, "host-contradicts-authority"));
            }
            Ok(pseudo)
        }
        (Some(text), None) | (None, Some(text)) => parse(text),
        (None, None) => Err(Answer::new(400, "missing-host")),
    }
}

/// The path as a request line may hold it.
pub(crate) fn path(parts: &Parts) -> Result<&str, Answer> {
    let path = sent_path(parts).unwrap_or("/");
    let fits = path.starts_with('/') || (path == "*" && parts.method == Method::OPTIONS);
    if !fits || !is_target(path) {
        return Err(Answer::new(400, "bad-target"));
    }
    Ok(path)
}

fn sent_path(parts: &Parts) -> Option<&str> {
    match parts.extensions.get::<RawPath>() {
        // Without a fragment, like a path that went through `Uri`.
        Some(RawPath(path)) => path.split('#').next(),
        None => parts.uri.path_and_query().map(|p| p.as_str()),
    }
}

pub(crate) fn framing(parts: &Parts, has_ended: bool) -> Result<Framing, Answer> {
    if let Some(expect) = parts.headers.get(EXPECT)
        && !expect.as_bytes().eq_ignore_ascii_case(b"100-continue")
    {
        return Err(Answer::new(417, "unknown-expectation"));
    }
    let length = declared_length(fields(&parts.headers))
        .map_err(|refusal| Answer::new(refusal.status(), refusal.reason()))?;
    Ok(match length {
        // The adapter resets a stream whose body is not as long as this says.
        Some(length) => Framing::Length(length),
        None if has_ended => Framing::None,
        None => Framing::Chunked,
    })
}

pub(crate) fn write_head(
    parts: &Parts,
    path: &str,
    framing: Framing,
    forwarding: &Forwarding<'_>,
    out: &mut BytesMut,
) {
    out.extend_from_slice(parts.method.as_str().as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(path.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\n");
    rewrite::request_fields(fields(&parts.headers), forwarding, out);
    // Only HTTP/1.1 needs a length for an empty body, and strict servers respond 411 without it (RFC 9110, section 8.6).
    let expects_body = matches!(parts.method, Method::POST | Method::PUT | Method::PATCH);
    let framing = match framing {
        Framing::None if expects_body => Framing::Length(0),
        other => other,
    };
    rewrite::request_framing(framing, out);
    out.extend_from_slice(b"\r\n");
}

pub(crate) fn priority(parts: &Parts) -> Priority {
    const PRIORITY: HeaderName = HeaderName::from_static("priority");
    Priority::parse(
        parts
            .headers
            .get_all(PRIORITY)
            .iter()
            .map(HeaderValue::as_bytes),
    )
}

/// The fields of a map, as the rules take them.
pub(crate) fn fields(map: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    map.iter()
        .map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()))
}

/// What the access log tells of a request of HTTP/2.
pub(crate) fn request_line(parts: &Parts) -> RequestLine<'_> {
    let text = |name| {
        parts
            .headers
            .get(name)
            .map_or(&b""[..], HeaderValue::as_bytes)
    };
    let authority = parts.uri.authority();
    RequestLine {
        method: parts.method.as_str().as_bytes(),
        host: authority.map_or_else(|| text(HOST), |a| a.as_str().as_bytes()),
        path: sent_path(parts).unwrap_or_default().as_bytes(),
        user_agent: text(USER_AGENT),
    }
}
