//! Requests to this master's API server, as the cluster's administrator.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use hyper::header::{CONTENT_TYPE, USER_AGENT};
use hyper::{Method, Request};
use jsonpath_rust::parser::model::JpQuery;
use jsonpath_rust::parser::parse_json_path;
use jsonpath_rust::query::js_path_process;
use kube::api::{DeleteParams, ListParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};
use serde_json::Value;

use super::{Refusal, status_of, within};
use crate::call::{List, TOO_LARGE};
use crate::host::run::MOST_OUTPUT;
use crate::layout::ADMIN_KUBECONFIG;

/// Bounds the memory that a list takes.
const PAGE_OBJECTS: u32 = 250;

/// `retries`: whether requests are repeated while the server is overloaded.
pub(crate) async fn client(kubeconfig: &str, retries: bool) -> Result<Client> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let file = Kubeconfig::read_from(kubeconfig)?;
    let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    (config.proxy_url, config.default_retry) = (None, retries);
    config
        .headers
        .push((USER_AGENT, "gatehouse-agent".parse()?));
    Ok(Client::try_from(config)?)
}

pub(super) async fn request(
    method: Method,
    path: &str,
    body: Option<&Value>,
    timeout: Duration,
) -> Result<String> {
    // A GET is a health check, whose first result counts.
    let client = client(ADMIN_KUBECONFIG, method != Method::GET).await?;
    let format = match method {
        Method::PATCH => "application/merge-patch+json",
        _ => "application/json",
    };
    let body = body.map(Value::to_string).unwrap_or_default();
    let request = Request::builder().method(method).uri(path);
    let request = request.header(CONTENT_TYPE, format).body(body.into())?;
    within(timeout, send(&client, request)).await
}

pub(super) async fn delete_collection(
    path: &str,
    labels: &str,
    timeout: Duration,
) -> Result<String> {
    let client = client(ADMIN_KUBECONFIG, true).await?;
    let selector = ListParams::default().labels(labels);
    let request =
        kube::core::Request::new(path).delete_collection(&DeleteParams::default(), &selector)?;
    within(timeout, send(&client, request)).await?;
    Ok(String::new())
}

pub(super) async fn list(list: &List, timeout: Duration) -> Result<String> {
    let client = client(ADMIN_KUBECONFIG, true).await?;
    let columns = parse_columns(&list.columns)?;
    let get = async |path: &str, parameters: &ListParams| {
        let request = kube::core::Request::new(path).list(parameters)?;
        within(timeout, send(&client, request)).await
    };
    let (mut items, mut bytes) = (Vec::new(), 0);
    for path in &list.paths {
        let mut parameters = ListParams::default().limit(PAGE_OBJECTS);
        parameters = parameters.labels(&list.labels).fields(&list.fields);
        loop {
            let mut page = get(path, &parameters).await;
            if page.as_ref().err().and_then(status_of) == Some(404) {
                page = get(&path.replacen("/v1/", "/v1beta1/", 1), &parameters).await;
            }
            let mut page: Value = serde_json::from_str(&page?)?;
            for object in take_objects(&mut page).context("the response is not a list")? {
                let item = if columns.is_empty() {
                    object.to_string()
                } else {
                    row(&columns, &object)?
                };
                bytes += item.len();
                ensure!(
                    bytes < MOST_OUTPUT,
                    Refusal(
                        TOO_LARGE,
                        format!(
                            "{path} exceeds {} MiB: delete or shrink some of its objects",
                            MOST_OUTPUT >> 20
                        )
                    )
                );
                items.push(item);
            }
            match page["metadata"]["continue"].as_str() {
                None | Some("") => break,
                Some(token) => parameters = parameters.continue_token(token),
            }
        }
    }
    if columns.is_empty() {
        return Ok(format!(r#"{{"items":[{}]}}"#, items.join(",")));
    }
    Ok(items.concat())
}

async fn send(client: &Client, request: Request<Vec<u8>>) -> Result<String> {
    let (head, body) = client.send(request.map(Into::into)).await?.into_parts();
    let text = String::from_utf8_lossy(&body.collect_bytes().await?).into_owned();
    if !head.status.is_success() {
        let status: Value = serde_json::from_str(&text).unwrap_or_default();
        let message = status["message"].as_str().unwrap_or(&text);
        bail!(Refusal(
            head.status.as_u16().into(),
            format!("{}: {message}", head.status)
        ));
    }
    Ok(text)
}

/// A page's objects as kubectl shows them: with their type, and without their managed fields.
fn take_objects(page: &mut Value) -> Option<Vec<Value>> {
    let mut objects = std::mem::take(page.get_mut("items")?.as_array_mut()?);
    for object in &mut objects {
        object
            .get_mut("metadata")?
            .as_object_mut()?
            .remove("managedFields");
        object["kind"] = page["kind"].as_str()?.strip_suffix("List")?.into();
        object["apiVersion"] = page["apiVersion"].clone();
    }
    Some(objects)
}

fn parse_columns(columns: &[String]) -> Result<Vec<Vec<JpQuery>>> {
    let parse = |column: &String| column.split_whitespace().map(parse_json_path).collect();
    Ok(columns.iter().map(parse).collect::<Result<_, _>>()?)
}

fn row(columns: &[Vec<JpQuery>], object: &Value) -> Result<String> {
    let mut cells = Vec::new();
    for paths in columns {
        let mut values = Vec::new();
        for path in paths {
            for found in js_path_process(path, object)? {
                match found.val() {
                    Value::Null => {}
                    // A tenant's text must not start another column or row.
                    Value::String(text) => values.push(text.replace(char::is_control, " ")),
                    other => values.push(other.to_string()),
                }
            }
        }
        cells.push(values.join(" "));
    }
    Ok(cells.join("\t") + "\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_row_has_the_selected_values_and_a_tenants_text_stays_in_its_cell() {
        let pod = json!({
            "metadata": {"annotations": {"a.io/b": "x\ty\nz"}, "managedFields": [1], "deletionTimestamp": null},
            "volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "size": 2}, {"name": "c", "emptyDir": {"x": 1}}],
        });
        let objects = take_objects(&mut json!({"kind": "PodList", "items": [pod]})).unwrap();
        let columns = [
            "$.kind $.volumes[?@.name=='b'].size",
            "$['metadata']['annotations']['a.io/b']",
            "$.metadata.managedFields $.metadata.deletionTimestamp",
            "",
            "$.volumes[?@.emptyDir].name",
        ];
        let columns = parse_columns(&columns.map(str::to_owned)).unwrap();
        assert_eq!(
            row(&columns, &objects[0]).unwrap(),
            "Pod 2\tx y z\t\t\ta c\n"
        );
        assert_eq!(take_objects(&mut json!({"kind": "Status"})), None);
    }
}
