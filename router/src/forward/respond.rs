//! Answers that the router gives itself. They name nothing of what lies behind it.

use bytes::{Bytes, BytesMut};
use config::router::ErrorPage;
use http::header::{self, CONTENT_LENGTH, CONTENT_TYPE, DATE};
use http::{HeaderValue, Response, StatusCode};

use super::edits::{Edits, Message};
use crate::limits::Limit;
use crate::settings::error_pages::ErrorPages;
use crate::worker::Worker;

/// Seconds after which a client that was over a limit may try again: a rate refills within one.
const RETRY_AFTER: &str = "1";

/// An answer of the router's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    /// Status code.
    pub(crate) status: u16,
    /// Why, as a stable token for logs and metrics; never sent.
    pub(crate) reason: &'static str,
    /// Whether the request exceeded a limit; the response then has `Retry-After`.
    pub(crate) limited: bool,
}

impl Answer {
    pub(crate) const fn new(status: u16, reason: &'static str) -> Self {
        Self {
            status,
            reason,
            limited: false,
        }
    }

    /// The content type and the body: the operator's page, or else the status and its standard phrase.
    pub(crate) fn body(self, pages: &ErrorPages) -> (&'static str, Bytes) {
        match pages.get(self.status) {
            Some((page, content)) => (page.content_type, content.clone()),
            None => (
                "text/plain",
                format!("{} {}\n", self.status, phrase(self.status)).into(),
            ),
        }
    }

    /// Its head and body for HTTP/2 and HTTP/3.
    pub(super) fn to_response(
        self,
        worker: &Worker,
        edits: Option<&Edits>,
    ) -> (Response<()>, Bytes) {
        let (content_type, body) = self.body(&worker.settings().error_pages);
        let mut response = Response::new(());
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let headers = response.headers_mut();
        if let Ok(date) = HeaderValue::from_str(&worker.date()) {
            headers.insert(DATE, date);
        }
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(CONTENT_LENGTH, body.len().into());
        if worker.settings().error_pages.get(self.status).is_some() {
            let (name, value) = ErrorPage::HEADER;
            headers.insert(name, HeaderValue::from_static(value));
        }
        if self.limited {
            headers.insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER));
        }
        if let Some(edits) = edits {
            edits.apply_to_map(Message::Error, headers);
        }
        (response, body)
    }

    /// Writes the answer as HTTP/1.1. A client that asked by HEAD gets no body.
    pub(crate) fn write_http1(
        self,
        pages: &ErrorPages,
        date: &str,
        head_only: bool,
        close: bool,
        out: &mut BytesMut,
    ) {
        let (content_type, body) = self.body(pages);
        let connection = if close { "connection: close\r\n" } else { "" };
        let retry = match self.limited {
            true => format!("retry-after: {RETRY_AFTER}\r\n"),
            false => String::new(),
        };
        let (name, value) = ErrorPage::HEADER;
        let mark = pages
            .get(self.status)
            .map_or_else(String::new, |_| format!("{name}: {value}\r\n"));
        let head = format!(
            "HTTP/1.1 {} {}\r\ndate: {date}\r\ncontent-type: {content_type}\r\n\
             content-length: {}\r\n{retry}{mark}{connection}\r\n",
            self.status,
            phrase(self.status),
            body.len(),
        );
        out.extend_from_slice(head.as_bytes());
        if !head_only {
            out.extend_from_slice(&body);
        }
    }
}

impl From<Limit> for Answer {
    fn from(limit: Limit) -> Self {
        Self {
            status: limit.status(),
            reason: limit.reason(),
            limited: true,
        }
    }
}

fn phrase(status: u16) -> &'static str {
    StatusCode::from_u16(status)
        .ok()
        .and_then(|status| status.canonical_reason())
        .unwrap_or("Error")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_a_complete_message() {
        let mut out = BytesMut::new();
        Answer::new(404, "unknown-host").write_http1(
            &ErrorPages::default(),
            "D",
            false,
            true,
            &mut out,
        );
        assert_eq!(
            std::str::from_utf8(&out).unwrap(),
            "HTTP/1.1 404 Not Found\r\ndate: D\r\ncontent-type: text/plain\r\n\
             content-length: 14\r\nconnection: close\r\n\r\n404 Not Found\n"
        );
    }

    #[test]
    fn an_answer_to_head_announces_a_body_and_sends_none() {
        let mut out = BytesMut::new();
        Answer::new(404, "unknown-host").write_http1(
            &ErrorPages::default(),
            "D",
            true,
            false,
            &mut out,
        );
        let text = std::str::from_utf8(&out).unwrap();
        assert!(text.contains("content-length: 14\r\n"));
        assert!(text.ends_with("\r\n\r\n"));
        assert!(!text.contains("connection"));
    }
}
