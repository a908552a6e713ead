use std::fs;
use std::mem;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use agent::call::{Call, resource_of};
use agent::facts::CommandFact;
use agent::protocol::{Answer, Request};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Parser;
use config::cluster::ClusterSpec;
use serde_json::{Value, json};

use super::*;
use crate::host::scripted;

const CLUSTER: &str = "\
name: acme-7
plan: single
version: 1.20.2
masters:
  - {name: master-1, address: 10.0.7.11}
dns: {zone: k8s.example.org}
routers:
  - {name: edge-1, addresses: [10.0.0.11]}
";

/// A cluster's API. The only command that it accepts is the one that reads the CA, because a start of kubectl is slow.
#[derive(Default)]
struct Api {
    objects: Vec<Value>,
    /// A kind that it refuses.
    refuses: &'static str,
    /// The cluster's CA; it is only asked for with TLS passthrough.
    ca: Option<String>,
}

impl Api {
    fn serve<T>(&mut self, command: impl FnOnce(&Environment<'_>) -> T) -> T {
        let api = Arc::new(Mutex::new(mem::take(self)));
        let shared = Arc::clone(&api);
        let result = command(&scripted::environment(move |_, request| {
            let mut api = shared.lock().unwrap();
            let response = match request {
                Request::Run(command) => {
                    assert_eq!(command.line[3..5], ["config", "view"]);
                    Ok(STANDARD.encode(api.ca.as_ref().unwrap()))
                }
                Request::Call(call, _) => api.respond(call),
                _ => return Ok(Answer::Nothing),
            };
            let (status, message) = response.clone().err().unwrap_or_default();
            Ok(Answer::Ended(CommandFact {
                status: Some(status),
                stdout: response.unwrap_or_default(),
                stderr: message.to_owned(),
            }))
        }));
        *self = mem::take(&mut api.lock().unwrap());
        result
    }

    /// Returns a call's output, or its HTTP status and message.
    fn respond(&mut self, call: &Call) -> Result<String, (i32, &'static str)> {
        match call {
            Call::List(list) if list.fields == "metadata.name=shop" => {
                return Ok("shop\n".to_owned());
            }
            Call::List(list) => {
                let selected = self.objects.iter().filter(|object| {
                    list.paths[0].ends_with(&format!("/{}", resource(object)))
                        && has_label(object, &list.labels)
                });
                if list.columns.is_empty() {
                    return Ok(json!({"items": Vec::from_iter(selected)}).to_string());
                }
                let row = |object| {
                    [
                        "\t",
                        metadata(object, "namespace"),
                        "\t",
                        metadata(object, "name"),
                        "\n",
                    ]
                };
                return Ok(selected.flat_map(row).collect());
            }
            Call::Post(path, _) if path.ends_with("/token") => {
                let status =
                    json!({"token": "a.b.c", "expirationTimestamp": "2999-01-01T00:00:00Z"});
                return Ok(json!({"status": status}).to_string());
            }
            Call::Post(_, object) if object["kind"] == self.refuses => {
                return Err((404, "namespaces \"shop\" not found"));
            }
            Call::Post(path, object) => {
                assert_eq!(*path, collection_path(object));
                if self.find(&object_path(object)).is_some() {
                    return Err((409, "it already exists"));
                }
                self.objects.push(object.clone());
            }
            Call::Command(line) => assert_eq!(line[3], agent::layout::CREDENTIALS),
            Call::Patch(path, object) => self.find(path).unwrap().clone_from(object),
            Call::DeleteCollection { path, labels } => self
                .objects
                .retain(|object| collection_path(object) != *path || !has_label(object, labels)),
            _ => panic!("{call:?}"),
        }
        Ok(String::new())
    }

    fn find(&mut self, path: &str) -> Option<&mut Value> {
        self.objects
            .iter_mut()
            .find(|object| object_path(object) == path)
    }

    fn of(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        self.objects.iter().filter(move |it| it["kind"] == kind)
    }
}

fn metadata<'a>(object: &'a Value, key: &str) -> &'a str {
    object["metadata"][key].as_str().unwrap_or_default()
}

fn resource(object: &Value) -> String {
    resource_of(object["kind"].as_str().unwrap())
}

fn collection_path(object: &Value) -> String {
    let group = match object["apiVersion"].as_str().unwrap() {
        "v1" => "/api/v1".to_owned(),
        version => format!("/apis/{version}"),
    };
    match metadata(object, "namespace") {
        "" => format!("{group}/{}", resource(object)),
        namespace => format!("{group}/namespaces/{namespace}/{}", resource(object)),
    }
}

fn object_path(object: &Value) -> String {
    format!("{}/{}", collection_path(object), metadata(object, "name"))
}

fn has_label(object: &Value, selector: &str) -> bool {
    let labels = &object["metadata"]["labels"];
    match selector.split_once('=') {
        Some((key, value)) => labels[key] == value,
        None => labels[selector].is_string(),
    }
}

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: CredentialsArgs,
}

/// `provisioner credentials` with these words.
fn credentials(line: &str, api: &mut Api) -> Result<(), String> {
    let words = ["credentials"].into_iter().chain(line.split(' '));
    let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
    let mut cluster = ClusterSpec::parse(CLUSTER, Path::new("cluster.yaml")).unwrap();
    cluster.edge.api.passthrough = api.ca.is_some();
    api.serve(|environment| run(&line.args, &cluster, environment, Scope::Cluster))
        .map(drop)
        .map_err(|error| format!("{error:#}"))
}

fn create_jane(more: &str, folder: &tempfile::TempDir, api: &mut Api) -> Result<(), String> {
    let file = folder.path().join("jane");
    credentials(
        &format!(
            "create jane --expires 30d --output {}{more}",
            file.display()
        ),
        api,
    )
}

#[test]
fn a_kubeconfig_leads_through_the_router_and_is_for_its_owner_alone() {
    let (folder, mut api) = (tempfile::tempdir().unwrap(), Api::default());
    let ca = folder.path().join("ca.pem");
    let made = rcgen::generate_simple_self_signed(["edge".to_owned()]).unwrap();
    let certificate = made.cert.pem().replace("\r\n", "\n");
    // As Notepad saves it; what is handed out is clean.
    fs::write(&ca, format!("\u{feff}{certificate}")).unwrap();
    create_jane(
        &format!(" --namespace shop --ca {}", ca.display()),
        &folder,
        &mut api,
    )
    .unwrap();
    let file = folder.path().join("jane");
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let text = fs::read_to_string(&file).unwrap();
    let read = config::document::parse(&text).root.unwrap().to_json();
    let cluster = &read["clusters"][0]["cluster"];
    assert_eq!(cluster["server"], "https://api-acme-7.k8s.example.org");
    assert_eq!(
        cluster["certificate-authority-data"],
        STANDARD.encode(certificate)
    );
    assert_eq!(
        read["users"][0],
        json!({"name": "acme-7-jane", "user": {"token": "a.b.c"}})
    );
    let context = json!({"cluster": "acme-7", "user": "acme-7-jane", "namespace": "shop"});
    assert_eq!(
        read["contexts"][0],
        json!({"name": "acme-7", "context": context})
    );
    assert_eq!(read["current-context"], "acme-7");
}

#[test]
fn rights_are_bound_where_they_were_asked_for_and_go_with_the_credential() {
    let (folder, mut api) = (tempfile::tempdir().unwrap(), Api::default());
    create_jane(" --role edit --namespace shop", &folder, &mut api).unwrap();
    let binding = api.of("RoleBinding").next().unwrap().clone();
    assert_eq!(binding["metadata"]["namespace"], "shop");
    assert_eq!(binding["roleRef"]["name"], "edit");
    assert_eq!(api.of("ClusterRoleBinding").count(), 0);
    let error = create_jane(" --force", &folder, &mut api).unwrap_err();
    assert!(
        error.contains("jane already exists and expires at 2999-01-01T00:00:00Z"),
        "{error}"
    );
    credentials("revoke jane", &mut api).unwrap();
    assert_eq!(
        (
            api.of("ServiceAccount").count(),
            api.of("RoleBinding").count()
        ),
        (0, 0)
    );
    let error = credentials("revoke jane", &mut api).unwrap_err();
    assert!(error.contains(r#"has no credential "jane""#), "{error}");
}

#[test]
fn what_has_ended_is_cleared_away_and_its_name_brings_no_rights_along() {
    let (folder, mut api) = (tempfile::tempdir().unwrap(), Api::default());
    create_jane(" --role cluster-admin", &folder, &mut api).unwrap();
    let other = folder.path().join("other");
    let create = format!("create other --expires 1h --output {}", other.display());
    credentials(&create, &mut api).unwrap();
    for object in &mut api.objects {
        if object["kind"] == "ServiceAccount" {
            object["metadata"]["annotations"]["gatehouse/expires"] = json!("2020-01-01T00:00:00Z");
        }
    }
    create_jane(" --force --namespace shop", &folder, &mut api).unwrap();
    assert_eq!(api.of("ClusterRoleBinding").count(), 0);
    assert_eq!(api.of("ServiceAccount").count(), 1);
    assert_eq!(
        api.of("RoleBinding").next().unwrap()["roleRef"]["name"],
        "view"
    );
}

#[test]
fn what_fails_half_way_leaves_no_credential() {
    let folder = tempfile::tempdir().unwrap();
    let mut api = Api {
        refuses: "RoleBinding",
        ..Api::default()
    };
    let error = create_jane(" --namespace shop", &folder, &mut api).unwrap_err();
    assert!(error.contains(r#"namespaces "shop" not found"#), "{error}");
    let error = create_jane(" --namespace typo", &folder, &mut api).unwrap_err();
    assert!(
        error.contains("the namespace typo does not exist"),
        "{error}"
    );
    assert_eq!(api.of("ServiceAccount").count(), 0);
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn a_file_that_is_there_or_holds_a_key_stops_it_before_anything_is_made() {
    let (folder, mut api) = (tempfile::tempdir().unwrap(), Api::default());
    let file = folder.path().join("jane");
    fs::write(&file, "-----BEGIN PRIVATE KEY-----\n").unwrap();
    let error = create_jane("", &folder, &mut api).unwrap_err();
    assert!(
        error.ends_with("already exists: use --force to overwrite it"),
        "{error}"
    );
    let error = create_jane(
        &format!(" --force --ca {}", file.display()),
        &folder,
        &mut api,
    )
    .unwrap_err();
    assert!(error.contains("contains a private key"), "{error}");
    assert!(api.objects.is_empty());
    assert_eq!(fs::read(&file).unwrap(), b"-----BEGIN PRIVATE KEY-----\n");
    create_jane(" --force", &folder, &mut api).unwrap();
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
}

#[test]
fn lifetimes_and_names_have_bounds() {
    let mut api = Api::default();
    for (line, expected) in [
        ("create jane --expires 9m", "between 10m and 365d"),
        ("create jane --expires 366d", "between 10m and 365d"),
        ("create jane --expires 30", "not a duration"),
        ("create jane", "--expires"),
        ("create Jane --expires 30d", "is not a name"),
        ("create default --expires 30d", "every namespace has"),
        ("create jane --expires 30d --namespace a/b", "is not a name"),
        ("revoke a,b", "is not a name"),
    ] {
        let error = credentials(line, &mut api).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
    assert!(api.objects.is_empty());
}

#[test]
fn the_list_says_what_has_ended() {
    let held = |name: &str, namespace: &str, expires: &str| Held {
        name: name.to_owned(),
        role: "view".to_owned(),
        namespace: namespace.to_owned(),
        expires: expires.to_owned(),
    };
    let now = rfc3339_seconds(daemon::timestamp::from_unix_seconds(1_798_000_000));
    assert_eq!(now, "2026-12-23T04:26:40Z");
    let all = [
        held("jane", "", "2026-12-23T04:26:41Z"),
        held("ci", "shop", &now),
    ];
    let table = table(&all, &now, None);
    let lines: Vec<Vec<&str>> = table
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(lines[1], ["jane", "view", "(all)", "2026-12-23T04:26:41Z"]);
    assert_eq!(
        lines[2],
        ["ci", "view", "shop", "2026-12-23T04:26:40Z", "(expired)"]
    );
}

#[test]
fn administrators_get_an_account_of_their_own_each_time() {
    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: KubeconfigArgs,
    }
    let (folder, mut api) = (tempfile::tempdir().unwrap(), Api::default());
    let cluster = ClusterSpec::parse(CLUSTER, Path::new("cluster.yaml")).unwrap();
    for name in ["one", "other"] {
        let file = folder.path().join(name);
        let line = Line::parse_from(["kubeconfig", "--output", file.to_str().unwrap()]);
        api.serve(|environment| run_kubeconfig(&line.args, &cluster, environment))
            .unwrap();
    }
    assert_eq!(api.of("ServiceAccount").count(), 2);
    assert!(
        api.of("ClusterRoleBinding")
            .all(|it| it["roleRef"]["name"] == "cluster-admin")
    );
}

#[test]
fn with_passthrough_a_kubeconfig_trusts_the_clusters_ca() {
    let made = rcgen::generate_simple_self_signed(["cluster".to_owned()]).unwrap();
    let ca = made.cert.pem();
    let mut api = Api {
        ca: Some(ca.clone()),
        ..Api::default()
    };
    let folder = tempfile::tempdir().unwrap();
    let error = create_jane(" --ca router.pem", &folder, &mut api).unwrap_err();
    assert!(error.contains("--ca does not apply"), "{error}");
    assert!(api.objects.is_empty());
    create_jane("", &folder, &mut api).unwrap();
    let text = fs::read_to_string(folder.path().join("jane")).unwrap();
    assert!(text.contains(&STANDARD.encode(ca)), "{text}");
}
