//! Compares two versions of an OpenAPI document.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::schemas::{Direction, SchemaComparison, target};
use super::{fields, items};

const METHODS: [&str; 7] = ["get", "head", "post", "put", "patch", "delete", "options"];

/// Describes each change that breaks a client of the old document.
pub(super) fn breaks(old: &Value, new: &Value) -> Vec<String> {
    let mut requests = SchemaComparison::new(old, new, Direction::Input);
    let mut responses = SchemaComparison::new(old, new, Direction::Output);
    let current = routes(new);
    let mut found = Vec::new();
    for (name, released) in routes(old) {
        let Some(route) = current.get(&name) else {
            found.push(format!("{name} was removed"));
            continue;
        };
        found.extend(requests.breaks(
            &format!("{name}: request"),
            &released.request,
            &route.request,
        ));
        found.extend(responses.breaks(
            &format!("{name}: response"),
            &released.responses,
            &route.responses,
        ));
    }
    found
}

/// A route as two schemas of objects, whose fields are its parameters, bodies, status codes and headers.
struct RouteSchemas {
    request: Value,
    responses: Value,
}

fn routes(document: &Value) -> BTreeMap<String, RouteSchemas> {
    let mut routes = BTreeMap::new();
    for (path, item) in fields(&document["paths"]) {
        for (method, operation) in fields(item).filter(|(name, _)| METHODS.contains(&name.as_str()))
        {
            let schemas = RouteSchemas {
                request: request(document, item, operation),
                responses: responses(document, operation),
            };
            routes.insert(format!("{} {path}", method.to_uppercase()), schemas);
        }
    }
    routes
}

fn request(document: &Value, path_item: &Value, operation: &Value) -> Value {
    let mut properties = json!({});
    let mut required = Vec::new();
    for parameter in items(&path_item["parameters"])
        .iter()
        .chain(items(&operation["parameters"]))
    {
        let parameter = target(document, parameter).unwrap_or(parameter);
        let name = ["in", "name"]
            .map(|key| parameter[key].as_str().unwrap())
            .join(" ");
        properties[&name] = parameter["schema"].clone();
        required.extend((parameter["required"] == true).then_some(name));
    }
    if let Some(body) = operation.get("requestBody") {
        let body = target(document, body).unwrap_or(body);
        properties["body"] = message(body);
        required.extend((body["required"] == true).then(|| "body".to_owned()));
    }
    json!({"properties": properties, "required": required})
}

fn responses(document: &Value, operation: &Value) -> Value {
    let by_status: Value = fields(&operation["responses"])
        .map(|(status, response)| {
            (
                status,
                message(target(document, response).unwrap_or(response)),
            )
        })
        .collect();
    json!({"properties": by_status})
}

fn message(message: &Value) -> Value {
    let parts: Value = fields(&message["content"])
        .chain(fields(&message["headers"]))
        .map(|(name, part)| (name, part.get("schema").cloned().unwrap_or(json!(true))))
        .collect();
    json!({"properties": parts})
}

#[test]
fn a_change_breaks_clients_and_its_reverse_does_not() {
    let content = |name: &str| json!({"application/json": {"schema": {"$ref": format!("#/components/{name}")}}});
    let old = json!({
        "paths": {"/v1": {"put": {
            "parameters": [{"in": "query", "name": "dry", "required": false, "schema": {"type": "boolean"}}],
            "requestBody": {"required": false, "content": content("Order")},
            "responses": {"200": {"content": content("Cluster"), "headers": {"ETag": {}}}},
        }}},
        "components": {
            "Order": {"properties": {"size": {"enum": ["small", "large"]}}, "required": []},
            "Cluster": {"properties": {"name": {"type": "string"}}, "required": ["name"]},
        },
    });
    for (pointer, value, expected) in [
        ("/paths", json!({}), "PUT /v1 was removed"),
        (
            "/paths/~1v1/put/parameters",
            json!([]),
            "query dry was removed",
        ),
        (
            "/paths/~1v1/put/parameters/0/required",
            json!(true),
            "now requires \"query dry\"",
        ),
        (
            "/paths/~1v1/put/requestBody/required",
            json!(true),
            "now requires \"body\"",
        ),
        ("/paths/~1v1/put/responses", json!({}), "200 was removed"),
        (
            "/paths/~1v1/put/responses/200/headers",
            json!({}),
            "ETag was removed",
        ),
        (
            "/components/Order/required",
            json!(["size"]),
            "now requires \"size\"",
        ),
        (
            "/components/Order/properties/size/enum",
            json!(["small"]),
            "lost the value \"large\"",
        ),
        (
            "/components/Cluster/properties",
            json!({}),
            "name was removed",
        ),
        (
            "/components/Cluster/required",
            json!([]),
            "may now lack \"name\"",
        ),
    ] {
        let mut new = old.clone();
        *new.pointer_mut(pointer).unwrap() = value;
        let found = breaks(&old, &new);
        assert!(
            found.len() == 1 && found[0].ends_with(expected),
            "{pointer}: {found:?}"
        );
        assert_eq!(breaks(&new, &old), [""; 0], "{pointer}");
    }
}
