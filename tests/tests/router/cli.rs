//! The router's command line: check, routes, explain, and what goes wrong.

use harness::edge::router;
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::folder;
use harness::tool::Output;

fn run(arguments: &[&str]) -> Output {
    router::tool(arguments).unwrap().run().unwrap()
}

/// Runs a command on an edge's files.
fn on(edge: &Edge, command: &str, rest: &[&str]) -> Output {
    let configuration = edge.configuration().to_string_lossy().into_owned();
    let mut arguments = vec![command, "--config", &configuration];
    arguments.extend(rest);
    run(&arguments)
}

fn edge(label: &str) -> Edge {
    let edge = Edge::with_backend(label, 9001).unwrap();
    edge.write_settings().unwrap();
    edge
}

fn json(output: &Output) -> serde_json::Value {
    serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

#[test]
fn check_says_yes_to_good_files() {
    let edge = edge("cli-check");
    let output = on(&edge, "check", &[]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[test]
fn check_names_every_fault_with_its_place() {
    let edge = edge("cli-faults");
    let bad = route_file(
        "acme",
        &[Upstream::plain("workers", &[edge.port(9001)])],
        &[(HOST, "workers")],
    )
    .replace("protocol: http1", "protocol: http3")
    .replace("upstream: workers", "upstraem: workers");
    edge.routes("acme", &bad).unwrap();
    folder::write(
        &edge.configuration(),
        edge.settings().replace("workers: 1", "wrokers: 1"),
    )
    .unwrap();
    let output = on(&edge, "check", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = format!("{}{}", output.stdout, output.stderr);
    // The nearest known key is offered.
    for word in ["router.yaml", "wrokers", "workers"] {
        assert!(said.contains(word), "{word} is not in: {said}");
    }
    // Faults of one file come in one go.
    edge.write_settings().unwrap();
    let output = on(&edge, "check", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = format!("{}{}", output.stdout, output.stderr);
    for word in ["acme.yaml", "http3", "upstraem", "upstream"] {
        assert!(said.contains(word), "{word} is not in: {said}");
    }
}

#[test]
fn check_looks_into_certificates_too() {
    let edge = edge("cli-certificates");
    folder::write(
        &edge.folder().join("certs/acme.crt"),
        "this is no certificate",
    )
    .unwrap();
    let output = on(&edge, "check", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        format!("{}{}", output.stdout, output.stderr).contains("acme.crt"),
        "{output:?}"
    );
}

#[test]
fn check_names_what_is_not_read_and_routes_without_a_certificate() {
    let edge = edge("cli-ignored");
    let more = |tenant: &str, host: &str| {
        let upstream = Upstream::plain("web", &[edge.port(9002)]);
        route_file(tenant, &[upstream], &[(host, "web")])
    };
    let folder = edge.folder().join("routes.d");
    folder::write(
        &folder.join("globex.yml"),
        more("globex", "*.globex.example.net"),
    )
    .unwrap();
    folder::write(
        &folder.join("third.yaml.txt"),
        more("third", "third.acme.example.org"),
    )
    .unwrap();
    folder::write(&folder.join(".fourth.yaml.swp"), "").unwrap();
    folder::write(&edge.folder().join("certs/site.p12"), "").unwrap();
    let output = on(&edge, "check", &[]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(
        output.stdout.starts_with("ok: 2 routes of 2 tenants"),
        "{output:?}"
    );
    for words in [
        ["third.yaml.txt", "ignored: "],
        ["site.p12", "is ignored"],
        ["globex.yml:7", "no certificate covers *.globex.example.net"],
    ] {
        let line =
            |line: &str| line.starts_with("warning: ") && words.iter().all(|it| line.contains(it));
        assert!(output.stderr.lines().any(line), "{words:?}: {output:?}");
    }
    assert!(!output.stderr.contains("fourth"), "{output:?}");
}

#[test]
fn check_ends_with_1_beside_a_broken_file_and_others_go_on() {
    let edge = edge("cli-broken");
    edge.routes("broken", "tenant: [").unwrap();
    let output = on(&edge, "check", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        output.stderr.contains("skipped: ") && output.stderr.contains("broken.yaml"),
        "{output:?}"
    );
    let output = on(&edge, "check", &["--json"]);
    assert_eq!(
        (output.status.code(), &json(&output)["ok"]),
        (Some(1), &false.into())
    );
    let output = on(&edge, "routes", &[]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(
        output.stdout.contains(HOST) && output.stderr.contains("broken.yaml"),
        "{output:?}"
    );
}

#[test]
fn routes_lists_every_rule() {
    let edge = edge("cli-routes");
    let globex = route_file(
        "globex",
        &[Upstream::plain(
            "masters",
            &[edge.port(9002), edge.port(9003)],
        )],
        &[
            ("*-apps-7.k8s.example.org", "masters"),
            ("api-7.k8s.example.org", "masters"),
        ],
    );
    edge.routes("globex", &globex).unwrap();
    let output = on(&edge, "routes", &[]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    for word in [
        HOST,
        "*-apps-7.k8s.example.org",
        "api-7.k8s.example.org",
        "acme",
        "globex",
        "masters",
    ] {
        assert!(
            output.stdout.contains(word),
            "{word} is not in: {}",
            output.stdout
        );
    }
    let output = on(&edge, "routes", &["--json"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let text = json(&output).to_string();
    for word in [HOST, "*-apps-7.k8s.example.org", "globex"] {
        assert!(text.contains(word), "{word} is not in: {text}");
    }
}

#[test]
fn explain_says_what_would_happen_and_why() {
    let edge = edge("cli-explain");
    let endpoint = edge.port(9001).to_string();
    let output = on(&edge, "explain", &[&format!("https://{HOST}/a?b")]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    for word in [
        "*.acme.example.org",
        HOST,
        "acme",
        "workers",
        &endpoint,
        "X-Forwarded-For",
    ] {
        let said = output.stdout.to_lowercase();
        assert!(
            said.contains(&word.to_lowercase()),
            "{word} is not in: {}",
            output.stdout
        );
    }
    let output = on(
        &edge,
        "explain",
        &["--json", &format!("https://{HOST}/a?b")],
    );
    assert!(json(&output).to_string().contains(&endpoint), "{output:?}");

    for (url, word) in [
        ("https://nobody.acme.example.org/", "404"),
        ("https://nobody.example.net/", "certificate"),
        (&*format!("http://{HOST}/a?b"), "308"),
    ] {
        let output = on(&edge, "explain", &[url]);
        let said = format!("{}{}", output.stdout, output.stderr).to_lowercase();
        assert!(said.contains(word), "{url}: {word} is not in: {said}");
        // Scripts ask for a code of its own where no endpoint gets the request.
        let code = |arguments: &[&str]| on(&edge, "explain", arguments).status.code();
        let refused = if word == "308" { 0 } else { 3 };
        assert_eq!(
            (code(&[url]), code(&[url, "--exit-code"])),
            (Some(0), Some(refused))
        );
    }
}

#[test]
fn a_file_that_is_not_there_is_named() {
    for command in ["run", "check", "routes"] {
        let output = run(&[command, "--config", "/nowhere/router.yaml"]);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(output.stderr.contains("/nowhere/router.yaml"), "{output:?}");
    }
}

#[test]
fn run_refuses_bad_files_before_it_listens() {
    let edge = edge("cli-run");
    folder::write(
        &edge.configuration(),
        edge.settings().replace("workers: 1", "workers: 0"),
    )
    .unwrap();
    let output = on(&edge, "run", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = format!("{}{}", output.stdout, output.stderr);
    assert!(
        said.contains("router.yaml") && said.contains("workers"),
        "{said}"
    );
}

#[test]
fn an_address_in_use_is_named() {
    let edge = edge("cli-address");
    let _taken = std::net::TcpListener::bind(edge.https[0]).unwrap();
    let output = on(&edge, "run", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let said = format!("{}{}", output.stdout, output.stderr);
    assert!(said.contains(&edge.https[0].to_string()), "{said}");
}

#[test]
fn unknown_options_and_commands_are_errors_of_use() {
    for arguments in [
        &["--frobnicate"][..],
        &["frobnicate"],
        &["run", "--frobnicate"],
        &["explain"],
        &[],
    ] {
        let output = run(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert!(output.stderr.contains("Usage"), "{arguments:?}: {output:?}");
    }
}

#[test]
fn help_and_version_are_no_errors() {
    let output = run(&["--help"]);
    assert_eq!(output.status.code(), Some(0));
    for command in ["run", "check", "routes", "explain"] {
        assert!(
            output.stdout.contains(command),
            "{command} is not in: {}",
            output.stdout
        );
    }
    for command in ["run", "check", "routes", "explain"] {
        let output = run(&[command, "--help"]);
        assert!(
            output.status.success() && output.stdout.contains("--config"),
            "{command}: {output:?}"
        );
    }
    let version = run(&["--version"]).stdout;
    let commit = version.strip_prefix(concat!("router ", env!("CARGO_PKG_VERSION"), " ("));
    let commit = commit.and_then(|it| it.strip_suffix(")\n")).unwrap();
    // The source may come without a repository, or with one that has no commit.
    let head = std::process::Command::new("git")
        .args(["--git-dir=../.git", "rev-parse", "--verify", "HEAD"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output();
    let is_checkout = head.is_ok_and(|output| output.status.success());
    assert!(
        u64::from_str_radix(commit, 16).is_ok() || !is_checkout,
        "{version}"
    );
}
