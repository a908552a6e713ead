//! Which request goes where: by the host of each request, never by the connection.

use harness::ca::KeyKind;
use harness::clients::any::{Version, body};
use harness::clients::blocking::Client;
use harness::edge::router;
use harness::edge::{Edge, Upstream, route_file};
use harness::servers::backend::Backend;

use crate::every_protocol::{for_every_protocol, for_multiplexed_protocols};

for_every_protocol! {
    exact_names_suffixes_and_the_longest_match,
    an_unknown_host_gets_404_without_a_word_about_the_inside,
    a_host_that_the_certificate_does_not_cover_is_misdirected,
    requests_on_one_connection_go_where_each_of_them_says,
}

for_multiplexed_protocols! {
    an_authority_that_contradicts_host_is_refused,
}

/// An edge with a certificate for `*.example.org` and `*.k8s.example.org`.
fn edge(label: &str) -> Edge {
    let mut edge = Edge::new(label).unwrap();
    edge.http3 = true;
    edge.certificate(
        "wild",
        &["*.example.org", "*.k8s.example.org", "example.org"],
        KeyKind::Ecdsa,
    )
    .unwrap();
    edge
}

/// A tenant with one backend that answers with the tenant's name.
fn tenant(edge: &Edge, name: &str, port: u16, hosts: &[&str]) -> Backend {
    let routes: Vec<_> = hosts.iter().map(|host| (*host, "workers")).collect();
    let upstream = Upstream::plain("workers", &[edge.port(port)]);
    edge.routes(name, &route_file(name, &[upstream], &routes))
        .unwrap();
    let answer = format!(
        "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}",
        name.len()
    );
    Backend::answering(edge.port(port), answer).unwrap()
}

fn get(client: &mut Client, host: &str) -> (u16, String) {
    let response = client.get(&format!("https://{host}/")).unwrap();
    (
        response.status().into(),
        String::from_utf8_lossy(response.body()).into(),
    )
}

fn exact_names_suffixes_and_the_longest_match(version: Version) {
    let edge = edge("routing");
    let _backends = [
        tenant(
            &edge,
            "exact",
            9001,
            &["shop.example.org", "api-7.k8s.example.org"],
        ),
        tenant(&edge, "cluster", 9002, &["*-apps-7.k8s.example.org"]),
        tenant(&edge, "longer", 9003, &["*-x-apps-8.k8s.example.org"]),
    ];
    // One owner may hold a wide rule and a narrow one.
    let wide = route_file(
        "wide",
        &[
            Upstream::plain("any", &[edge.port(9004)]),
            Upstream::plain("narrow", &[edge.port(9005)]),
            Upstream::plain("one", &[edge.port(9006)]),
        ],
        &[
            ("*-apps-9.k8s.example.org", "any"),
            ("*-b-apps-9.k8s.example.org", "narrow"),
            ("a-b-apps-9.k8s.example.org", "one"),
        ],
    );
    edge.routes("wide", &wide).unwrap();
    let answer = |name: &str| {
        format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{name}",
            name.len()
        )
    };
    let _wide = [
        Backend::answering(edge.port(9004), answer("any")).unwrap(),
        Backend::answering(edge.port(9005), answer("narrow")).unwrap(),
        Backend::answering(edge.port(9006), answer("one")).unwrap(),
    ];
    let _router = edge.start().unwrap();
    for (host, owner) in [
        ("shop.example.org", "exact"),
        ("SHOP.Example.ORG", "exact"),
        ("shop.example.org:443", "exact"),
        ("shop.example.org:8443", "exact"),
        ("api-7.k8s.example.org", "exact"),
        ("a-apps-7.k8s.example.org", "cluster"),
        ("a-b-c-apps-7.k8s.example.org", "cluster"),
        ("y-x-apps-8.k8s.example.org", "longer"),
        ("z-apps-9.k8s.example.org", "any"),
        ("z-b-apps-9.k8s.example.org", "narrow"),
        ("a-b-apps-9.k8s.example.org", "one"),
    ] {
        let name = host.split(':').next().unwrap().to_ascii_lowercase();
        let mut client = edge.client(version, &name).unwrap();
        assert_eq!(get(&mut client, host), (200, owner.to_owned()), "{host}");
    }
    // The star stands for at least one character, and never for a dot.
    for host in [
        "-apps-7.k8s.example.org",
        "x-apps-77.k8s.example.org",
        "x-apps-8.k8s.example.org",
    ] {
        let mut client = edge.client(version, "a-apps-7.k8s.example.org").unwrap();
        let (status, _) = get(&mut client, host);
        assert!(matches!(status, 400 | 404), "{host}: {status}");
    }
}

fn an_unknown_host_gets_404_without_a_word_about_the_inside(version: Version) {
    let edge = edge("routing-unknown");
    let backend = tenant(&edge, "acme", 9001, &["shop.example.org"]);
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, "nobody.example.org").unwrap();
    let response = client.get("https://nobody.example.org/").unwrap();
    assert_eq!(response.status(), 404);
    let whole = format!("{response:?}").to_lowercase();
    for inside in [
        "acme",
        "shop",
        "gatehouse",
        "127.",
        "9001",
        "workers",
        "routes",
    ] {
        assert!(!whole.contains(inside), "{inside:?} in {whole:?}");
    }
    assert_eq!(backend.connections(), 0);
    // The connection is as good as before.
    assert_eq!(get(&mut client, "shop.example.org"), (200, "acme".into()));
}

fn a_host_that_the_certificate_does_not_cover_is_misdirected(version: Version) {
    let mut edge = Edge::new("routing-421").unwrap();
    edge.http3 = true;
    edge.certificate("acme", &["shop.acme.example.org"], KeyKind::Ecdsa)
        .unwrap();
    edge.certificate("globex", &["shop.globex.example.org"], KeyKind::Ecdsa)
        .unwrap();
    let acme = tenant(&edge, "acme", 9001, &["shop.acme.example.org"]);
    let globex = tenant(&edge, "globex", 9002, &["shop.globex.example.org"]);
    let _router = edge.start().unwrap();

    let mut client = edge.client(version, "shop.acme.example.org").unwrap();
    for host in ["shop.globex.example.org", "nobody.example.org"] {
        assert_eq!(
            get(&mut client, host).0,
            421,
            "{host} on a connection for acme"
        );
        assert_eq!(
            get(&mut client, "shop.acme.example.org"),
            (200, "acme".into())
        );
    }
    assert_eq!(
        globex.connections(),
        0,
        "a request for globex went through acme's connection"
    );
    assert_eq!(acme.count("GET / HTTP/1.1"), 2);
}

fn requests_on_one_connection_go_where_each_of_them_says(version: Version) {
    let edge = edge("routing-shared");
    let acme = tenant(&edge, "acme", 9001, &["acme.example.org"]);
    let globex = tenant(&edge, "globex", 9002, &["globex.example.org"]);
    let _router = edge.start().unwrap();
    let order = ["acme", "globex", "globex", "acme", "globex", "acme"];

    let mut client = edge.client(version, "acme.example.org").unwrap();
    for name in order {
        assert_eq!(
            get(&mut client, &format!("{name}.example.org")),
            (200, name.into())
        );
    }
    assert_eq!((acme.count("GET / "), globex.count("GET / ")), (3, 3));
    assert_eq!(
        acme.count("globex"),
        0,
        "a request went to the wrong tenant"
    );
    assert_eq!(
        globex.count("acme"),
        0,
        "a request went to the wrong tenant"
    );
}

fn an_authority_that_contradicts_host_is_refused(version: Version) {
    let edge = edge("routing-authority");
    let acme = tenant(&edge, "acme", 9001, &["acme.example.org"]);
    let globex = tenant(&edge, "globex", 9002, &["globex.example.org"]);
    let _router = edge.start().unwrap();
    let mut client = edge.client(version, "acme.example.org").unwrap();
    let request =
        http::Request::get("https://acme.example.org/").header("host", "globex.example.org");
    if let Ok(response) = client.exchange(request.body(body("")).unwrap()) {
        assert_eq!(response.status(), 400);
    }
    assert_eq!(acme.connections() + globex.connections(), 0);
}

#[test]
fn a_name_with_two_owners_is_refused_at_load() {
    let edge = edge("routing-owners");
    let route = |tenant: &str, host: &str| {
        route_file(
            tenant,
            &[Upstream::plain("workers", &[edge.port(9001)])],
            &[(host, "workers")],
        )
    };
    edge.write_settings().unwrap();
    let configuration = edge.configuration();
    let configuration = configuration.to_string_lossy();
    let check = || {
        router::tool(&["check", "--config", &configuration])
            .unwrap()
            .run()
            .unwrap()
    };

    edge.routes("acme", &route("acme", "shop.example.org"))
        .unwrap();
    edge.routes("globex", &route("globex", "store.example.org"))
        .unwrap();
    let good = check();
    assert!(good.status.success(), "{}{}", good.stdout, good.stderr);

    for (what, first, second) in [
        ("one exact name", "shop.example.org", "shop.example.org"),
        (
            "one suffix",
            "*-apps-7.k8s.example.org",
            "*-apps-7.k8s.example.org",
        ),
        (
            "a name under another's suffix",
            "*-apps-7.k8s.example.org",
            "a-apps-7.k8s.example.org",
        ),
        (
            "a suffix under another's",
            "*-apps-7.k8s.example.org",
            "*-x-apps-7.k8s.example.org",
        ),
    ] {
        edge.routes("acme", &route("acme", first)).unwrap();
        edge.routes("globex", &route("globex", second)).unwrap();
        let output = check();
        let said = format!("{}{}", output.stdout, output.stderr);
        assert!(!output.status.success(), "{what} was accepted: {said}");
        for word in ["acme", "globex", "globex.yaml"] {
            assert!(
                said.contains(word),
                "{what}: {word} is not named in: {said}"
            );
        }
    }
}
