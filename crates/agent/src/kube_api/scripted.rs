//! A scripted API server for unit tests. It runs inside the client, and records every request.

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, Mutex};

use hyper::{Request, Response};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};

use super::{KubeObject, ObjectList};

#[derive(Clone)]
pub(crate) enum ScriptedReply {
    Json(Value),
    Failure(u16),
    EmptyBody,
    /// The server never responds, as when a watch has nothing to report.
    Silence,
}

pub(crate) struct ScriptedApi {
    pub client: Client,
    requests: Arc<Mutex<Vec<(String, Value)>>>,
}

impl ScriptedApi {
    /// The script gets each request's method and target, such as `GET /api/v1/nodes`.
    pub(crate) fn new(mut script: impl FnMut(&str) -> ScriptedReply + Send + 'static) -> Self {
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let service = tower::service_fn(move |request: Request<Body>| {
            let line = format!("{} {}", request.method(), request.uri());
            let line = line.trim_end_matches('?').to_owned();
            let reply = script(&line);
            let log = Arc::clone(&log);
            async move {
                let body = request.into_body().collect_bytes().await.unwrap();
                log.lock()
                    .unwrap()
                    .push((line, serde_json::from_slice(&body).unwrap_or_default()));
                let (status, body) = match reply {
                    ScriptedReply::Json(json) => (200, format!("{json}\n")),
                    ScriptedReply::Failure(code) => (code, failure(code).to_string()),
                    ScriptedReply::EmptyBody => (200, String::new()),
                    ScriptedReply::Silence => pending().await,
                };
                let response = Response::builder()
                    .status(status)
                    .body(Body::from(body.into_bytes()));
                Ok::<_, Infallible>(response.unwrap())
            }
        });
        Self {
            client: Client::new(service, "default"),
            requests,
        }
    }

    /// Returns the method and target of each request so far, with its body.
    pub(crate) fn requests(&self) -> Vec<(String, Value)> {
        self.requests.lock().unwrap().clone()
    }
}

pub(crate) fn failure(code: u16) -> Value {
    json!({"kind": "Status", "status": "Failure", "code": code, "reason": "Scripted", "message": "scripted failure"})
}

pub(crate) fn list_response(objects: &[Value]) -> Value {
    json!({"metadata": {"resourceVersion": "77"}, "items": objects})
}

/// Completes an object's metadata, as the API server does when it stores the object.
pub(crate) fn stored(mut object: Value) -> Value {
    for field in [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "creationTimestamp",
    ] {
        if object["metadata"][field].is_null() {
            object["metadata"][field] = "1".into();
        }
    }
    object
}

pub(crate) fn listed<T: KubeObject>(objects: &[Value]) -> ObjectList<T> {
    ObjectList::decode(&list_response(objects)).unwrap()
}

pub(crate) fn decoded<T: KubeObject>(objects: &[Value]) -> Vec<T> {
    objects
        .iter()
        .map(|json| T::decode(json).unwrap())
        .collect()
}

/// Returns copies of an object, in each of which one of the fields is missing, null or of a wrong type.
pub(crate) fn damaged(object: &Value, pointers: &[&str]) -> Vec<Value> {
    let mut copies = Vec::new();
    for pointer in pointers {
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        for replacement in [None, Some(Value::Null), Some(json!(0.5))] {
            let mut copy = object.clone();
            let fields = copy.pointer_mut(parent).unwrap().as_object_mut().unwrap();
            fields.remove(field).unwrap();
            fields.extend(replacement.map(|value| (field.to_owned(), value)));
            copies.push(copy);
        }
    }
    copies
}
