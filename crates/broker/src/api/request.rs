//! Reads a request's path, query and body. Unknown fields are ignored, as the specification requires.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use config::broker::{Account, PlansFile};
use config::error::quoted;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::model::record::Operation;
use crate::model::rejection::Rejection;

const MAX_ID_BYTES: usize = 255;

/// What every request about an instance has.
pub(super) struct Call {
    pub(super) account: Arc<Account>,
    pub(super) instance_id: String,
    /// Empty unless the path names a binding.
    pub(super) binding_id: String,
    pub(super) query: Options,
}

/// The query.
#[derive(Deserialize)]
pub(super) struct Options {
    #[serde(default)]
    pub(super) accepts_incomplete: bool,
    service_id: Option<String>,
    plan_id: Option<String>,
    pub(super) operation: Option<String>,
}

/// A JSON object.
pub(super) struct Body(Map<String, Value>);

impl<S: Send + Sync> FromRequestParts<S> for Call {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Rejection> {
        let ids = Path::<Vec<String>>::from_request_parts(parts, state).await;
        let Path(ids) = ids.map_err(|error| Rejection::Invalid(error.body_text()))?;
        ids.iter().try_for_each(|it| check_id(it))?;
        let Query(query) = Query::try_from_uri(&parts.uri)
            .map_err(|error| Rejection::Invalid(error.body_text()))?;
        let mut ids = ids.into_iter();
        Ok(Self {
            account: parts
                .extensions
                .get()
                .cloned()
                .expect("every request is authenticated before it is routed"),
            instance_id: ids.next().unwrap_or_default(),
            binding_id: ids.next().unwrap_or_default(),
            query,
        })
    }
}

pub(super) fn check_id(id: &str) -> Result<(), Rejection> {
    if (1..=MAX_ID_BYTES).contains(&id.len()) && !id.contains(char::is_control) {
        return Ok(());
    }
    Err(Rejection::Invalid(format!(
        "an ID must have 1 to {MAX_ID_BYTES} bytes and no control characters"
    )))
}

impl Options {
    pub(super) fn require_async(&self) -> Result<(), Rejection> {
        self.accepts_incomplete
            .then_some(())
            .ok_or(Rejection::AsyncRequired)
    }

    /// The response to a poll of an object that does not exist. A platform takes 410 for the success of a delete.
    pub(super) fn missing(&self, description: &str) -> Rejection {
        match &self.operation {
            Some(id) if id.starts_with(Operation::REMOVAL_PREFIX) => {
                Rejection::Gone(description.to_owned())
            }
            _ => Rejection::NotFound(description.to_owned()),
        }
    }

    /// A delete must name both. Their values do not matter: the plan may have been withdrawn.
    pub(super) fn require_ids(&self) -> Result<(), Rejection> {
        if [&self.service_id, &self.plan_id]
            .iter()
            .all(|it| it.as_ref().is_some_and(|it| !it.is_empty()))
        {
            return Ok(());
        }
        Err(Rejection::Invalid(
            "the query must have service_id and plan_id".to_owned(),
        ))
    }
}

impl Body {
    /// Content-Type is not checked: `curl --data` sends the wrong one.
    pub(super) fn parse(bytes: Result<Bytes, BytesRejection>) -> Result<Self, Rejection> {
        let bytes = bytes.map_err(|error| match error.status() {
            StatusCode::PAYLOAD_TOO_LARGE => Rejection::BodyTooLarge,
            _ => Rejection::Invalid(format!("the body is incomplete: {error}")),
        })?;
        let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let object = serde_json::from_slice(text);
        object
            .map(Self)
            .map_err(|error| Rejection::Invalid(format!("the body is not a JSON object: {error}")))
    }

    /// Some platforms send null for a field that they omit.
    pub(super) fn optional<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, Rejection> {
        let value = self.0.get(name).map_or(Ok(None), Option::deserialize);
        value.map_err(|error| Rejection::Invalid(format!("{name}: {error}")))
    }

    pub(super) fn required(&self, name: &str) -> Result<String, Rejection> {
        let value = self.optional(name)?.filter(|it: &String| !it.is_empty());
        value.ok_or_else(|| Rejection::Invalid(format!("the body must have {name}")))
    }

    pub(super) fn parameters(&self) -> Result<Map<String, Value>, Rejection> {
        Ok(self.optional("parameters")?.unwrap_or_default())
    }

    pub(super) fn check_service(&self, plans: &PlansFile) -> Result<(), Rejection> {
        match self.required("service_id")? {
            id if id == plans.service.id => Ok(()),
            id => Err(Rejection::Invalid(format!(
                "the service {} is not in the catalog: use `{}`",
                quoted(&id),
                plans.service.id
            ))),
        }
    }

    /// Whether a bind request names an application, in either of the places that the specification has for it.
    pub(super) fn is_for_application(&self) -> Result<bool, Rejection> {
        let resource = Self(self.optional("bind_resource")?.unwrap_or_default());
        let application: Option<String> = resource
            .optional("app_guid")?
            .or(self.optional("app_guid")?);
        Ok(application.is_some_and(|it| !it.is_empty()))
    }

    /// Whether it has `maintenance_info`, which must then be the catalog's.
    pub(super) fn asks_for_latest(&self, plans: &PlansFile) -> Result<bool, Rejection> {
        let Some(info) = self.optional("maintenance_info")? else {
            return Ok(false);
        };
        match Self(info).required("version")? == plans.latest().version.to_string() {
            true => Ok(true),
            false => Err(Rejection::StaleCatalog),
        }
    }
}
