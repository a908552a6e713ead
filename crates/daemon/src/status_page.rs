//! What the router's and the broker's status pages share: the base style, the controls and the security headers.

use http::header::{CONTENT_SECURITY_POLICY, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, StatusCode};

use crate::page::{HTML, Response, answer};

/// A static file's URL path and content.
pub type Asset = (&'static str, &'static str);

const SHARED: &[Asset] = &[
    ("/status/base.css", include_str!("status_page/base.css")),
    (
        "/status/controls.js",
        include_str!("status_page/controls.js"),
    ),
    ("/status/text.js", include_str!("status_page/text.js")),
];

/// Only this page's own files. With Trusted Types and no policy, the browser rejects every assignment of markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/// The response for `path`, if it is one of the page's `own` files or a shared one.
#[must_use]
pub fn asset(own: &[Asset], path: &str) -> Option<Response> {
    let &(_, content) = own.iter().chain(SHARED).find(|it| it.0 == path)?;
    let content_type = match path.rsplit_once('.') {
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        _ => HTML,
    };
    Some(answer(StatusCode::OK, content_type, content))
}

/// Adds the headers that every response of a status page needs.
#[must_use]
pub fn with_security_headers<B>(mut response: http::Response<B>) -> http::Response<B> {
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ] {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}
