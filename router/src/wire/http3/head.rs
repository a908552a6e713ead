//! Checks a request's field sections (RFC 9114, sections 4.2 and 4.3).

use http::request::Parts;
use http::uri::{self, Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};

use super::error::Error;
use super::qpack;
use crate::wire::http1::target;

/// A request head.
pub(crate) struct Head {
    pub(crate) parts: Parts,
    /// The path, if a `Uri` cannot hold it. Clients of HTTP/1 may send such paths too.
    pub(crate) raw_path: Option<String>,
}

#[derive(Default)]
struct Pseudo {
    method: Option<Method>,
    scheme: Option<Scheme>,
    authority: Option<Authority>,
    path: Option<Result<PathAndQuery, String>>,
}

pub(super) fn parse(block: &[u8], limit: usize) -> Result<Head, Error> {
    let (mut pseudo, mut headers) = (Pseudo::default(), HeaderMap::new());
    qpack::decode(block, limit, |name, value| match name {
        [b':', ..] if headers.is_empty() => pseudo.set(name, value).ok_or(Error::MALFORMED),
        _ => append(name, value, &mut headers),
    })?;
    let method = pseudo.method.ok_or(Error::MALFORMED)?;
    let is_tunnel = method == Method::CONNECT;
    if pseudo.scheme.is_some() == is_tunnel || pseudo.path.is_some() == is_tunnel {
        return Err(Error::MALFORMED);
    }
    let (path, raw_path) = match pseudo.path.transpose() {
        Ok(path) => (path, None),
        Err(raw) => (Some(PathAndQuery::from_static("/")), Some(raw)),
    };
    let mut uri = uri::Parts::default();
    uri.scheme = pseudo.scheme.filter(|_| pseudo.authority.is_some());
    (uri.authority, uri.path_and_query) = (pseudo.authority, path);
    let (mut parts, ()) = Request::new(()).into_parts();
    parts.uri = Uri::from_parts(uri).map_err(|_| Error::MALFORMED)?;
    (parts.method, parts.version, parts.headers) = (method, Version::HTTP_3, headers);
    Ok(Head { parts, raw_path })
}

pub(super) fn trailers(block: &[u8], limit: usize) -> Result<HeaderMap, Error> {
    let mut fields = HeaderMap::new();
    qpack::decode(block, limit, |name, value| append(name, value, &mut fields))?;
    Ok(fields)
}

impl Pseudo {
    /// `None` if the field is unknown, repeated or invalid.
    fn set(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let is_new = match name {
            b":method" => self
                .method
                .replace(Method::from_bytes(value).ok()?)
                .is_none(),
            b":scheme" => self.scheme.replace(value.try_into().ok()?).is_none(),
            b":authority" => self.authority.replace(value.try_into().ok()?).is_none(),
            b":path" if !value.is_empty() => {
                let path = PathAndQuery::try_from(value)
                    .ok()
                    .filter(|_| value[0] == b'/');
                self.path
                    .replace(path.ok_or_else(|| target::to_utf8(value)))
                    .is_none()
            }
            _ => false,
        };
        is_new.then_some(())
    }
}

fn append(name: &[u8], value: &[u8], fields: &mut HeaderMap) -> Result<(), Error> {
    let is_of_connection = match name {
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
            true
        }
        b"te" => !value.eq_ignore_ascii_case(b"trailers"),
        _ => false,
    };
    if is_of_connection || name.iter().any(u8::is_ascii_uppercase) {
        return Err(Error::MALFORMED);
    }
    let name = HeaderName::from_bytes(name).map_err(|_| Error::MALFORMED)?;
    let value = HeaderValue::from_bytes(value).map_err(|_| Error::MALFORMED)?;
    fields
        .try_append(name, value)
        .map(drop)
        .map_err(|_| Error::TooLarge)
}
