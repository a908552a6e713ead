//! How the API says no: `application/problem+json` (RFC 9457).

use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use reason::*;
pub use registry_client::reason;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Content type of a problem.
pub const PROBLEM_JSON: &str = "application/problem+json";

/// Why a request was refused, or failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The answer's status.
    pub status: StatusCode,
    /// One of [`reason`].
    pub reason: &'static str,
    /// Human-readable description of the error.
    pub detail: String,
    /// The host rule that caused the error, if the request contains several.
    pub host: Option<String>,
    /// Seconds after which it may be tried again, as `Retry-After`.
    pub retry_after: Option<u32>,
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemBody {
    /// Always `about:blank`; the status identifies the kind of problem.
    #[serde(rename = "type")]
    pub kind: String,
    /// The reason phrase of the HTTP status.
    pub title: String,
    /// The HTTP status code.
    pub status: u16,
    /// Human-readable description of the error.
    pub detail: String,
    /// Stable, machine-readable error code.
    pub reason: String,
    /// The host rule that caused the error, if the request contains several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
}

/// The [`reason`] of an answer, among its extensions: for the audit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnsweredReason(pub &'static str);

impl Problem {
    /// A problem that is not worth trying again as it stands.
    pub fn new(status: StatusCode, reason: &'static str, detail: impl Into<String>) -> Self {
        Self {
            status,
            reason,
            detail: detail.into(),
            host: None,
            retry_after: None,
        }
    }

    /// The same, about one host rule of several.
    #[must_use]
    pub fn about(mut self, host: impl ToString) -> Self {
        self.host = Some(host.to_string());
        self
    }

    /// The same, to be tried again after so many seconds.
    #[must_use]
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.retry_after = Some(seconds);
        self
    }

    /// 401.
    pub fn unauthenticated(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, UNAUTHENTICATED, detail)
    }

    /// 403, with one of its reasons.
    pub fn forbidden(reason: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, reason, detail)
    }

    /// 409, with one of its reasons.
    pub fn conflict(reason: &'static str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, reason, detail)
    }

    /// 404.
    pub fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, NOT_FOUND, detail)
    }

    /// 412.
    pub fn changed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::PRECONDITION_FAILED, CHANGED, detail)
    }

    /// 400: the request cannot be read.
    pub fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, INVALID, detail)
    }

    /// 422: the request can be read and makes no sense.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, INVALID, detail)
    }

    /// 429.
    pub fn too_many_requests(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, TOO_MANY_REQUESTS, detail).retry_after(1)
    }

    /// 503: the store is out of reach.
    pub fn store_unreachable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, STORE_UNREACHABLE, detail).retry_after(1)
    }

    /// 503: the store has no room left. That does not mend itself within seconds.
    #[must_use]
    pub fn store_full() -> Self {
        let detail = "the registry's store is full and rejects changes: an operator must free space in \
             etcd and disarm its alarm";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, STORE_FULL, detail).retry_after(15)
    }

    /// 503: too much to do.
    pub fn busy(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, BUSY, detail).retry_after(1)
    }

    /// 500. What went wrong is for the log, not for the caller.
    #[must_use]
    pub fn internal() -> Self {
        let detail = "internal error; see the registry's log";
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, INTERNAL, detail)
    }

    /// As it is answered.
    #[must_use]
    pub fn body(&self) -> ProblemBody {
        ProblemBody {
            kind: "about:blank".to_owned(),
            title: self.status.canonical_reason().unwrap_or("").to_owned(),
            status: self.status.as_u16(),
            detail: self.detail.clone(),
            reason: self.reason.to_owned(),
            host: self.host.clone(),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = serde_json::to_vec(&self.body()).expect("texts and a number are JSON");
        let mut response = (self.status, body).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(seconds) = self.retry_after {
            headers.insert(RETRY_AFTER, HeaderValue::from(seconds));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
            .extensions_mut()
            .insert(AnsweredReason(self.reason));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_problem_is_answered_as_the_standard_has_it() {
        let response = Problem::too_many_requests("slow down").into_response();
        assert_eq!(response.status(), StatusCode::TOO_MANY_REQUESTS);
        assert_eq!(response.headers()[CONTENT_TYPE], PROBLEM_JSON);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert!(!response.headers().contains_key(WWW_AUTHENTICATE));
        let reason = response.extensions().get::<AnsweredReason>();
        assert_eq!(reason, Some(&AnsweredReason(TOO_MANY_REQUESTS)));
        let body = axum::body::to_bytes(response.into_body(), 4096)
            .await
            .unwrap();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        let expected = serde_json::json!({
            "type": "about:blank",
            "title": "Too Many Requests",
            "status": 429,
            "detail": "slow down",
            "reason": "too-many-requests",
        });
        assert_eq!(body, expected);
    }

    #[test]
    fn who_is_not_known_is_told_how_to_say_who_they_are() {
        let response = Problem::unauthenticated("who?").into_response();
        assert_eq!(response.headers()[WWW_AUTHENTICATE], "Bearer");
    }
}
