//! Two tenants' PostgreSQL servers share the router's port. Needs root.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use harness::ca::KeyKind;
use harness::edge::upgradable::Upgradable;
use harness::edge::{Edge, HOST};
use harness::process::Process;
use harness::servers::backend::Backend;
use harness::servers::postgres;
use harness::tool::Tool;
use harness::{folder, wait};

fn route(edge: &Edge, tenant: &str, port: u16, options: &str) {
    let endpoint = edge.port(port);
    let text = format!(
        "tenant: {tenant}\nupstreams: {{db: {{endpoints: ['{endpoint}'], passthrough: true}}}}\nroutes: [{{host: {tenant}.example.org, upstream: db, {options}}}]\n"
    );
    edge.routes(tenant, &text).unwrap();
}

/// A server whose `cluster_name` is the tenant's.
fn server(edge: &Edge, tenant: &str, port: u16) -> Process {
    let leaf = edge
        .ca
        .issue(&[&format!("{tenant}.example.org")], KeyKind::Ecdsa)
        .unwrap();
    let process = postgres::start(tenant, edge.port(port), &leaf, None, edge.folder()).unwrap();
    route(edge, tenant, port, "");
    process
}

/// psql's output and errors.
fn psql(edge: &Edge, name: &str, options: &str, statement: &str) -> String {
    let target = format!(
        "host={name} hostaddr={} user=postgres {options}",
        edge.port(5432).ip()
    );
    let output = Tool::new(&postgres::program("psql").unwrap())
        .args([&target, "-XAtc", statement])
        .run()
        .unwrap();
    output.stdout + &output.stderr
}

#[test]
fn psql_reaches_the_database_of_its_host_name() {
    let mut edge = Edge::with_backend("postgres", 9001).unwrap();
    edge.more = format!("postgres: {{addresses: ['{}']}}\n", edge.port(5432));
    let _servers = [server(&edge, "red", 6001), server(&edge, "blue", 6002)];
    let _web = Backend::start(edge.port(9003), |it| {
        it.some()
            .and_then(|_| it.send("HTTP/1.1 400 Bad Request\r\n\r\n"))
    })
    .unwrap();
    route(&edge, "web", 9003, "");
    route(&edge, "closed", 6001, "allow: [192.0.2.0/24]");
    let mut router = Upgradable::start(&edge).unwrap();

    let ca = edge.folder().join("ca.pem");
    folder::write(&ca, edge.ca.pem()).unwrap();
    let verifying = format!("sslmode=verify-full sslrootcert={}", ca.display());
    for tenant in ["red", "blue"] {
        for options in ["", &verifying] {
            let name = psql(
                &edge,
                &format!("{tenant}.example.org"),
                options,
                "show cluster_name",
            );
            assert_eq!(name.trim(), tenant);
        }
    }

    // The router has refused no handshake yet, so its error lets the client try TLS.
    assert_eq!(
        psql(&edge, "red.example.org", "sslmode=allow", "select 1"),
        "1\n"
    );

    // psql sends its cancel request without TLS.
    let client =
        Tool::new("timeout").args(["--signal=INT", "3", &postgres::program("psql").unwrap()]);
    let target = format!(
        "host=red.example.org hostaddr={} user=postgres",
        edge.port(5432).ip()
    );
    let cancelled = client
        .args([&target, "-Xc", "select pg_sleep(20)"])
        .run()
        .unwrap();
    assert!(
        cancelled.stderr.contains("canceling statement"),
        "{}",
        cancelled.stderr
    );

    for (name, options, expected) in [
        ("red.example.org", "sslmode=disable", "needs TLS"),
        ("green.example.org", "", "check the host name"),
        ("green.example.org", "sslmode=require", "unrecognized name"),
        (HOST, "sslmode=require", "unrecognized name"),
        ("closed.example.org", "sslmode=require", "access denied"),
    ] {
        let error = psql(&edge, name, options, "select 1");
        assert!(error.contains(expected), "{name} {options}: {error}");
    }

    for _ in 0..8 {
        let error = psql(&edge, "web.example.org", "sslmode=require", "select 1");
        assert!(error.contains("internal error"), "{error}");
    }
    for (name, expected) in [("red", "accepting"), ("web", "rejecting")] {
        let target = format!(
            "host={name}.example.org hostaddr={} user=postgres",
            edge.port(5432).ip()
        );
        let state = Tool::new(&postgres::program("pg_isready").unwrap())
            .args(["-d", &target])
            .run()
            .unwrap()
            .stdout;
        assert!(state.contains(expected), "{name}: {state}");
    }
    let ejections = router
        .first
        .metric("router_upstream_endpoint_ejections_total");
    assert_eq!(ejections.unwrap(), 0);

    // A client with a Kerberos ticket: GSSENCRequest, then SSLRequest.
    let mut client = TcpStream::connect(edge.port(5432)).unwrap();
    for (code, expected) in [(0x30, b'N'), (0x2f, b'S')] {
        client
            .write_all(&[0, 0, 0, 8, 4, 0xd2, 0x16, code])
            .unwrap();
        let mut response = [0];
        client.read_exact(&mut response).unwrap();
        assert_eq!(response, [expected]);
    }
    drop(client);

    // One session waits for a table that is created after an upgrade.
    let red = |statement| psql(&edge, "red.example.org", "", statement);
    std::thread::scope(|scope| {
        let session = scope.spawn(|| red("do $$ begin for i in 1..600 loop exit when exists (select from pg_class where relname = 'done'); perform pg_sleep(0.1); end loop; end $$; select count(*) from done"));
        let is_waiting =
            || red("select count(*) from pg_stat_activity where query like 'do %'").trim() == "1";
        wait::until_true("the session", is_waiting).unwrap();
        router.upgrade().unwrap();
        red("create table done ()");
        assert!(session.join().unwrap().ends_with("0\n"));
    });
}
