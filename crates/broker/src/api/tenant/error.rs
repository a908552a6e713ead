//! The tenant API's errors.

use std::collections::BTreeMap;

use axum::extract::rejection::JsonRejection;
use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::response::{IntoResponse, Response};
use serde::de::DeserializeOwned;
use utoipa::openapi::{self, ContentBuilder, Ref, RefOr, ResponseBuilder};

use crate::api::login::{LoginError, oidc};
use crate::api::response::error;
use crate::model::rejection::Rejection;
use crate::storage::database::DatabaseError;

pub(super) struct Error {
    status: StatusCode,
    description: String,
    retry_after: Option<u64>,
}

/// A JSON body. It must be declared as one, which a page of another origin cannot do.
pub(super) struct Body<T>(pub(super) T);

impl Error {
    pub(super) fn new(status: StatusCode, description: impl Into<String>) -> Self {
        Self {
            status,
            description: description.into(),
            retry_after: None,
        }
    }

    pub(super) fn too_many(what: &str, seconds: u64) -> Self {
        let description = format!("too many {what}: try again in {seconds} s");
        Self {
            retry_after: Some(seconds),
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, description)
        }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        let status = match rejection {
            Rejection::Invalid(_) => StatusCode::BAD_REQUEST,
            Rejection::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Rejection::NotFound(_) | Rejection::Gone(_) => StatusCode::NOT_FOUND,
            // The handler found the cluster, so its deletion has finished since.
            Rejection::NoInstance => {
                return Self::new(
                    StatusCode::CONFLICT,
                    "the cluster is deleted: undelete it first",
                );
            }
            Rejection::Conflict(_) | Rejection::Busy => StatusCode::CONFLICT,
            Rejection::Unprocessable(_) | Rejection::AsyncRequired | Rejection::StaleCatalog => {
                StatusCode::UNPROCESSABLE_ENTITY
            }
            Rejection::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, rejection.to_string())
    }
}

impl From<DatabaseError> for Error {
    fn from(error: DatabaseError) -> Self {
        Rejection::from(error).into()
    }
}

impl From<LoginError> for Error {
    fn from(error: LoginError) -> Self {
        let status = match error {
            LoginError::NoSession
            | LoginError::NoApiToken
            | LoginError::Provider(oidc::Error::Rejected(_)) => StatusCode::UNAUTHORIZED,
            LoginError::NoAccount { .. } => StatusCode::FORBIDDEN,
            LoginError::Provider(oidc::Error::Unavailable) | LoginError::Store(_) => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        Self::new(status, error.to_string())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let challenge =
            (self.status == StatusCode::UNAUTHORIZED).then_some([(WWW_AUTHENTICATE, "Bearer")]);
        let retry = self.retry_after.map(|it| [(RETRY_AFTER, it.to_string())]);
        (challenge, retry, error(self.status, &self.description)).into_response()
    }
}

impl utoipa::IntoResponses for Error {
    fn responses() -> BTreeMap<String, RefOr<openapi::Response>> {
        let content = ContentBuilder::new()
            .schema(Some(Ref::from_schema_name("Problem")))
            .build();
        let response = |(status, description): (u16, &str)| {
            let response = ResponseBuilder::new()
                .description(description)
                .content("application/json", content.clone());
            (status.to_string(), RefOr::T(response.build()))
        };
        [
            (400, "The request is invalid"),
            (
                401,
                "The login failed, the session has ended, or the API token is invalid",
            ),
            (
                403,
                "The user's role, or the API token's limit, does not allow this",
            ),
            (
                404,
                "The object does not exist, or is in an account of other users",
            ),
            (
                409,
                "The name is in use, or another operation is in progress",
            ),
            (413, "The body is too large"),
            (415, "The Content-Type is not JSON"),
            (
                422,
                "The request cannot be fulfilled, for example because of a quota",
            ),
            (
                429,
                "The account exceeds its share of the API, or there are too many failed logins or readers of the access log",
            ),
            (503, "Repeat the request later"),
        ]
        .map(response)
        .into()
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self, Error> {
        match axum::Json::from_request(request, state).await {
            Ok(axum::Json(body)) => Ok(Self(body)),
            Err(JsonRejection::MissingJsonContentType(_)) => Err(Error::new(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "the body must have the Content-Type application/json",
            )),
            Err(error) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => {
                Err(Rejection::BodyTooLarge.into())
            }
            Err(error) => Err(Error::new(StatusCode::BAD_REQUEST, error.body_text())),
        }
    }
}
