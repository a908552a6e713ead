//! What is asked, and what is shown.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use clap::Parser as _;
use http::Method;
use registry_client::ServerEvent;
use registry_client::scripted::{Authority, Reply, Scripted, token};
use registry_client::types::{Check, Route, SourceTls, SourceTrust, Trust};
use serde_json::json;

use super::route::{RouteCommand, listed, spec};
use super::session::Session;
use super::watch::told;
use super::*;
use crate::cli::{Cli, Command};

fn parse(words: &[&str]) -> RegistryArgs {
    let words = ["router", "registry"].iter().chain(words);
    match Cli::try_parse_from(words).unwrap().command {
        Command::Registry(args) => *args,
        other => panic!("{other:?}"),
    }
}

fn route() -> Route {
    serde_json::from_value(json!({
        "host": "*-7.example.org", "tenant": "acme", "protocol": "http2", "shared": false,
        "endpoints": ["10.0.7.21:443", "10.0.7.22:443"], "revision": 7,
        "sources": [
            {"source": "@api", "endpoints": ["10.0.7.22:443"], "protocol": "http2"},
            {"source": "w1", "endpoints": ["10.0.7.21:443"], "protocol": "http2", "ttl": 60,
             "tls": {"server_name": "k8s", "trust": "system"}},
        ],
    }))
    .unwrap()
}

/// Runs a command line as `main` does, beside the runtime that serves the registry.
async fn run(words: Vec<String>) -> anyhow::Result<u8> {
    let blocking = tokio::task::spawn_blocking(move || {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        registry(&parse(&words))
    });
    blocking.await.unwrap()
}

/// Options that lead to registries, after the words of a command.
fn with(words: &[&str], authority: &Authority, registries: &[&Scripted]) -> Vec<String> {
    let mut all: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    for registry in registries {
        all.extend(["--registry".to_owned(), registry.url()]);
    }
    let file = authority.secret("me.token", &token(1));
    for (option, file) in [("--ca", authority.ca()), ("--token-file", file)] {
        all.extend([option.to_owned(), file.display().to_string()]);
    }
    all
}

#[test]
fn a_route_is_what_the_arguments_say() {
    let folder = tempfile::tempdir().unwrap();
    let ca = folder.path().join("ca.pem");
    let made = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
    let pem = made.cert.pem().replace("\r\n", "\n");
    fs::write(&ca, &pem).unwrap();
    let spec_of = |more: &[&str]| {
        let words = ["route", "add", "a.example.org", "--endpoint", "10.0.0.1:1"];
        let args = parse(&[&words, more].concat());
        match args.object {
            Object::Route(RouteCommand::Add(args)) => spec(&args),
            other => panic!("{other:?}"),
        }
    };
    let plain = spec_of(&["[fd00::1]:2"]).unwrap();
    let expected = json!({
        "endpoints": ["10.0.0.1:1", "[fd00::1]:2"], "protocol": "http1", "shared": false,
    });
    assert_eq!(serde_json::to_value(&plain).unwrap(), expected);
    let tls = ["--tls-server-name", "k8s"];
    let of_tls = |more: &[&str]| spec_of(&[&tls, more].concat()).unwrap().tls.unwrap().trust;
    assert_eq!(of_tls(&[]), Trust::System);
    assert_eq!(
        of_tls(&["--tls-ca", ca.to_str().unwrap()]),
        Trust::CaPem(pem)
    );
    let any = "--tls-insecure-accept-any-certificate";
    assert_eq!(of_tls(&[any]), Trust::InsecureAcceptAnyCertificate);
    let more = [
        "--protocol",
        "http2",
        "--ttl",
        "1h",
        "--shared",
        "--check-path",
        "/healthz",
    ];
    let full = spec_of(&more).unwrap();
    let check = Check {
        path: Some("/healthz".into()),
        interval: 5,
        timeout: 2,
        failures: 2,
    };
    assert_eq!(
        (full.ttl, full.shared, full.check),
        (Some(3600), true, Some(check))
    );
    assert_eq!(spec_of(&["--check"]).unwrap().check.unwrap().path, None);
    let missing = spec_of(&["--tls-server-name", "k8s", "--tls-ca", "/nowhere"]);
    assert!(missing.unwrap_err().to_string().contains("/nowhere"));
}

#[test]
fn routes_are_listed_in_columns() {
    let expected = "\
HOST             TENANT  PROTOCOL   ENDPOINTS                    SOURCES
*-7.example.org  acme    http2+tls  10.0.7.21:443,10.0.7.22:443  @api,w1
";
    assert_eq!(listed(&[route()]), expected);
    let tls = route().sources[1].tls.clone();
    assert!(matches!(
        tls,
        Some(SourceTls {
            client_certificate: false,
            trust: SourceTrust::System,
            ..
        })
    ));
}

#[test]
fn each_event_is_one_line() {
    let event = |kind: &str, data: serde_json::Value| ServerEvent {
        id: Some("12".into()),
        kind: kind.into(),
        data: data.to_string(),
    };
    let gone = event("gone", json!({"host": "a.example.org"}));
    let route = event("route", json!(route()));
    for (event, line) in [
        (&gone, "gone    a.example.org\n"),
        (
            &route,
            "route   *-7.example.org  acme  http2+tls  10.0.7.21:443,10.0.7.22:443\n",
        ),
        (&event("synced", json!({})), "synced\n"),
        (&event("reset", json!({})), "reset\n"),
    ] {
        assert_eq!(told(event, false), line);
    }
    let line = told(&gone, true);
    assert_eq!(line.lines().count(), 1);
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let expected = json!({"event": "gone", "id": "12", "data": {"host": "a.example.org"}});
    assert_eq!(line, expected);
}

#[test]
fn whom_to_ask_and_as_whom_must_be_said() {
    let session = |words: &[&str]| {
        let args = parse(&[&["route", "list"], words].concat());
        let mut connection = args.connection;
        // Whoever runs the tests may have set them.
        if !words.contains(&"--registry") {
            connection.registry.clear();
        }
        if !words.contains(&"--token-file") {
            connection.token_file = None;
        }
        Session::open(&connection).map(|session| session.clients.len())
    };
    let registry = ["--registry", "https://a.example,https://b.example"];
    for (words, what) in [
        (&[][..], "no registry specified"),
        (&registry, "no credential specified"),
        (
            &[&registry[..], &["--key", "k"]].concat(),
            "must be used together",
        ),
    ] {
        let error = session(words).unwrap_err();
        assert!(
            error.is::<WrongUsage>() && error.to_string().contains(what),
            "{error}"
        );
    }
    let words = [&registry[..], &["--token-file", "t"]].concat();
    assert_eq!(session(&words).unwrap(), 2);
}

#[tokio::test]
async fn the_next_registry_is_asked_unless_the_answer_would_be_the_same() {
    let authority = Authority::new();
    let mut dead = Scripted::start(&authority, |_| Reply::Hang).await;
    dead.kill().await;
    let without_store = Scripted::start(&authority, |_| {
        Reply::problem(503, "store-unreachable", None)
    })
    .await;
    let works = Scripted::start(&authority, |_| Reply::status(204)).await;
    let refuses = Scripted::start(&authority, |_| Reply::problem(404, "not-found", None)).await;
    let delete = [
        "route",
        "delete",
        "a.example.org",
        "--tenant",
        "acme",
        "--if-match",
        "7",
    ];
    let words = with(&delete, &authority, &[&dead, &without_store, &works]);
    assert_eq!(run(words).await.unwrap(), 0);
    let seen = works.seen();
    assert_eq!(
        (&seen[0].method, &*seen[0].path),
        (&Method::DELETE, "/v1/routes/a.example.org?tenant=acme")
    );
    assert_eq!(seen[0].fields["if-match"], "\"7\"");
    let words = with(&delete, &authority, &[&without_store, &refuses, &works]);
    let error = run(words).await.unwrap_err().to_string();
    for part in ["(503 store-unreachable); ", "(404 not-found)"] {
        assert!(error.contains(part), "{error}");
    }
    assert_eq!(works.seen().len(), 1);
}

#[tokio::test]
async fn a_new_token_goes_into_a_file_for_its_owner_alone() {
    let authority = Authority::new();
    let registry = Scripted::start(&authority, |seen| {
        let expected = json!({"tenant": "acme", "note": "workers", "expires_in": 86_400});
        match seen.json() == expected {
            true => Reply::json(201, &json!({"id": "0", "token": token(9)})),
            false => Reply::problem(422, "invalid", None),
        }
    })
    .await;
    let file = authority.folder.path().join("acme.token");
    let create = |output: &str| {
        let words = ["token", "create", "--tenant", "acme", "--note", "workers"];
        let more = ["--expires-in", "1d", "--output", output];
        with(&[&words[..], &more[..]].concat(), &authority, &[&registry])
    };
    assert_eq!(run(create(file.to_str().unwrap())).await.unwrap(), 0);
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        format!("{}\n", token(9))
    );
    assert_eq!(
        fs::metadata(&file).unwrap().permissions().mode() & 0o7777,
        0o600
    );
    // Where it cannot be written, none is made.
    run(create("/nowhere/acme.token")).await.unwrap_err();
    assert_eq!(registry.seen().len(), 1);
}

/// A zone as it is at a version.
fn zone(addresses: &[&str], version: u32) -> Reply {
    let body = json!({
        "tenant": "acme", "pattern": "*.acme.example.org", "addresses": addresses,
        "shared": false, "options": {}, "revision": version, "evicted": 0,
    });
    Reply::json(200, &body).with("etag", &format!("\"{version}\""))
}

const ADD: [&str; 6] = [
    "zone",
    "add",
    "acme",
    "*.acme.example.org",
    "--address",
    "10.0.8.0/24",
];

#[tokio::test]
async fn a_zone_is_not_replaced_by_mistake() {
    let authority = Authority::new();
    let there = Scripted::start(&authority, |seen| match &seen.method {
        &Method::GET => zone(&["10.0.7.0/24"], 7),
        _ if seen.fields.contains_key("if-none-match") => Reply::problem(412, "changed", None),
        _ => zone(&["10.0.8.0/24"], 8),
    })
    .await;
    let error = run(with(&ADD, &authority, &[&there])).await.unwrap_err();
    assert!(error.to_string().contains("(412 changed)"), "{error}");
    let asked = there.seen().pop().unwrap();
    assert_eq!(asked.fields["if-none-match"], "*");
    let replace = [&ADD[..], &["--replace"]].concat();
    assert_eq!(run(with(&replace, &authority, &[&there])).await.unwrap(), 0);
    let asked = there.seen().pop().unwrap();
    assert_eq!(asked.fields["if-match"], "\"7\"");
    assert_eq!(&*asked.path, "/v1/zones/acme/*.acme.example.org");
    let known = [&replace[..], &["--evict", "--if-match", "6"]].concat();
    run(with(&known, &authority, &[&there])).await.unwrap();
    let asked = there.seen().pop().unwrap();
    assert_eq!(asked.fields["if-match"], "\"6\"");
    assert_eq!(&*asked.path, "/v1/zones/acme/*.acme.example.org?evict=true");
    // The answer to an earlier attempt may have been lost.
    let done = Scripted::start(&authority, |_| zone(&["10.0.8.0/24"], 8)).await;
    assert_eq!(run(with(&ADD, &authority, &[&done])).await.unwrap(), 0);
    assert_eq!(done.seen().len(), 1, "asked, and nothing to put");
    let none = Scripted::start(&authority, |seen| match &seen.method {
        &Method::GET => Reply::problem(404, "not-found", None),
        _ => zone(&["10.0.8.0/24"], 8),
    })
    .await;
    assert_eq!(run(with(&ADD, &authority, &[&none])).await.unwrap(), 0);
}

#[tokio::test]
async fn a_range_is_added_to_whatever_else_is_in_a_zone() {
    let authority = Authority::new();
    let read = AtomicBool::new(false);
    let registry = Scripted::start(&authority, move |seen| {
        let version = seen.fields.get("if-match").map(|it| it.to_str().unwrap());
        match (&seen.method, version) {
            (&Method::PUT, Some("\"7\"")) => Reply::problem(412, "changed", None),
            (&Method::PUT, _) => zone(&["10.0.7.0/24", "10.0.9.0/24", "10.0.8.0/24"], 9),
            // Somebody else adds a range between the first reading and the second.
            _ if !read.swap(true, Relaxed) => zone(&["10.0.7.0/24"], 7),
            _ => zone(&["10.0.7.0/24", "10.0.9.0/24"], 8),
        }
    })
    .await;
    let extend = [&["zone", "extend"], &ADD[2..]].concat();
    assert_eq!(
        run(with(&extend, &authority, &[&registry])).await.unwrap(),
        0
    );
    let put = registry.seen().pop().unwrap();
    assert_eq!(put.fields["if-match"], "\"8\"");
    assert_eq!(
        put.json()["addresses"],
        json!(["10.0.7.0/24", "10.0.9.0/24", "10.0.8.0/24"])
    );
}

#[tokio::test]
async fn what_has_leaked_is_revoked_and_withdrawn() {
    let authority = Authority::new();
    let registry = Scripted::start(&authority, |_| {
        let id = "0123456789abcdef";
        Reply::json(200, &json!({"id": id, "instances": 1, "routes": 2}))
    })
    .await;
    for (words, path) in [
        (
            &["token", "revoke", "0123456789abcdef", "--withdraw"][..],
            "/v1/tokens/0123456789abcdef?withdraw=true",
        ),
        (
            &["token", "revoke", "0123456789abcdef"],
            "/v1/tokens/0123456789abcdef",
        ),
        (
            &["instance", "withdraw", "acme", "w1"],
            "/v1/tenants/acme/instances/w1",
        ),
    ] {
        run(with(words, &authority, &[&registry])).await.unwrap();
        let seen = registry.seen().pop().unwrap();
        assert_eq!((&seen.method, &*seen.path), (&Method::DELETE, path));
    }
}

#[tokio::test]
async fn zones_and_tokens_are_listed_to_the_last_page() {
    let authority = Authority::new();
    let registry = Scripted::start(&authority, |seen| {
        let next = match &*seen.path {
            "/v1/tokens?tenant=acme&limit=1000" | "/v1/zones?tenant=acme&limit=1000" => json!("x"),
            "/v1/tokens?tenant=acme&limit=1000&after=x"
            | "/v1/zones?tenant=acme&limit=1000&after=x" => json!(null),
            _ => return Reply::status(404),
        };
        let body = json!({"tokens": [], "zones": [], "next": next, "revision": 9});
        Reply::json(200, &body)
    })
    .await;
    for object in ["token", "zone"] {
        let words = [object, "list", "--tenant", "acme"];
        run(with(&words, &authority, &[&registry])).await.unwrap();
    }
    assert_eq!(registry.seen().len(), 4);
}
