//! The refusals that calls have in common, for the OpenAPI document.

use std::collections::BTreeMap;

use utoipa::openapi::{ContentBuilder, Ref, RefOr, Response, ResponseBuilder};

use crate::problem::PROBLEM_JSON;

/// Refusals that any call with a credential may meet.
pub(super) struct Always;
/// Those that calls without a credential may meet.
pub(super) struct ForAnybody;
/// Those of calls about names, with a body or a path.
pub(super) struct ForNames;
/// Those of conditional calls.
pub(super) struct ForConditions;

impl utoipa::IntoResponses for Always {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[
            (400, "Malformed request"),
            (401, "Missing or unknown credential"),
            (403, "The credential does not permit this request"),
            (408, "The request timed out"),
            (422, "Invalid request; `detail` names the field"),
            (
                429,
                "Too many requests; retry after the time in Retry-After",
            ),
            (500, "Internal registry error"),
            (
                503,
                "The store is unreachable or the registry is overloaded; retry after the time in \
                 Retry-After",
            ),
        ])
    }
}

impl utoipa::IntoResponses for ForAnybody {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[
            (400, "Malformed request"),
            (
                429,
                "Too many requests; retry after the time in Retry-After",
            ),
        ])
    }
}

impl utoipa::IntoResponses for ForNames {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[
            (404, "Not found, or owned by another tenant"),
            (
                409,
                "The host belongs to another tenant, is defined in a route file or exceeds a \
                 quota; or the zone change would evict routes",
            ),
            (413, "The body is too large"),
            (415, "The Content-Type is not JSON"),
        ])
    }
}

impl utoipa::IntoResponses for ForConditions {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        problems(&[(412, "The If-Match or If-None-Match precondition failed")])
    }
}

fn problems(list: &[(u16, &str)]) -> BTreeMap<String, RefOr<Response>> {
    let content = ContentBuilder::new()
        .schema(Some(Ref::from_schema_name("Problem")))
        .build();
    let responses = list.iter().map(|(status, description)| {
        let response = ResponseBuilder::new()
            .description(*description)
            .content(PROBLEM_JSON, content.clone())
            .build();
        (status.to_string(), RefOr::T(response))
    });
    responses.collect()
}
