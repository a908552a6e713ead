//! TLS endpoints as they are found in practice: old certificates, no close_notify.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use harness::clients::any::{Version, body};
use harness::edge::{Edge, HOST, Upstream, route_file};
use harness::process::Process;
use harness::tool::Tool;
use http::Request;
use nix::sys::signal::Signal;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, ServerConnection, StreamOwned, SupportedProtocolVersion};

use crate::every_protocol::{
    edge_for_all, for_every_protocol, for_multiplexed_protocols, get, url,
};

for_every_protocol! {
    requests_wait_for_the_slow_handshake_of_an_only_endpoint,
    a_version_1_certificate_works_unverified_or_pinned_and_must_own_its_key,
    without_close_notify_the_framing_decides_whether_a_response_is_complete,
}

for_multiplexed_protocols! {
    grpc_uses_http2_where_an_endpoint_offers_it_and_ejects_no_other,
}

const UNVERIFIED: &str = "verify: insecure-accept-any-certificate";

/// Writes `NAME.crt`, a self-signed X.509 version 1 certificate for `back.test`, and `NAME.key`.
fn version_1(directory: &Path, name: &str) {
    let openssl = |line: &str| {
        Tool::new("openssl")
            .args(line.split(' '))
            .folder(directory)
            .succeed()
    };
    let key = format!(
        "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -subj /CN=back.test"
    );
    // OpenSSL 3.2 added the option, and made version 3 the default.
    if openssl(&format!(
        "req -x509v1 -config /dev/null {key} -out {name}.crt"
    ))
    .is_err()
    {
        openssl(&format!("req {key} -out csr")).unwrap();
        openssl(&format!(
            "x509 -req -in csr -signkey {name}.key -out {name}.crt"
        ))
        .unwrap();
    }
    let text = openssl(&format!("x509 -in {name}.crt -noout -text")).unwrap();
    assert!(text.contains("Version: 1 "), "{text}");
}

/// One request through the router to an endpoint that signs with `key`, sends `response` and closes
/// its socket without close_notify.
#[expect(clippy::disallowed_methods, reason = "openssl writes the files")]
fn through_tls(
    client: Version,
    trust: &str,
    version: &'static SupportedProtocolVersion,
    key: &str,
    response: &'static str,
) -> anyhow::Result<http::Response<Bytes>> {
    let edge = edge_for_all("tls-endpoint");
    version_1(edge.folder(), "back");
    version_1(edge.folder(), "other");
    let upstream = Upstream {
        tls: Some(format!("{{server_name: back.test, {trust}}}")),
        ..Upstream::plain("web", &[edge.port(9001)])
    };
    edge.routes("acme", &route_file("acme", &[upstream], &[(HOST, "web")]))
        .unwrap();

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chain = CertificateDer::from_pem_file(edge.folder().join("back.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(edge.folder().join(key)).unwrap();
    let key = provider.key_provider.load_private_key(key).unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            vec![chain],
            key,
        ))));
    let listener = TcpListener::bind(edge.port(9001)).unwrap();
    thread::spawn(move || {
        let connection = ServerConnection::new(Arc::new(config)).unwrap();
        let mut stream = StreamOwned::new(connection, listener.accept()?.0);
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            stream.read_exact(&mut byte)?;
            head.extend(byte);
        }
        stream.write_all(response.as_bytes())?;
        stream.flush()
    });
    let _router = edge.start().unwrap();
    edge.client(client, HOST)?.exchange(get("/"))
}

fn a_version_1_certificate_works_unverified_or_pinned_and_must_own_its_key(version: Version) {
    let ok = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
    for tls in [&TLS12, &TLS13] {
        for trust in [UNVERIFIED, "ca: ../back.crt"] {
            for (key, status) in [("back.key", 200), ("other.key", 503)] {
                let response = through_tls(version, trust, tls, key, ok).unwrap();
                assert_eq!(response.status(), status, "{tls:?}, {trust}, {key}");
            }
        }
    }
}

fn without_close_notify_the_framing_decides_whether_a_response_is_complete(version: Version) {
    let until_close = through_tls(
        version,
        UNVERIFIED,
        &TLS13,
        "back.key",
        "HTTP/1.1 200 OK\r\n\r\nall of it",
    );
    assert_eq!(until_close.unwrap().body(), "all of it");
    for cut in [
        "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nall",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nall\r\n",
    ] {
        let response = through_tls(version, UNVERIFIED, &TLS13, "back.key", cut);
        assert!(!response.is_ok_and(|it| it.status() == 200), "{cut:?}");
    }
}

fn grpc_uses_http2_where_an_endpoint_offers_it_and_ejects_no_other(version: Version) {
    for (listen, expected) in [("http2", "HTTP/2.0"), ("", "HTTP/1.1")] {
        let edge = edge_for_all("grpc");
        let address = edge.port(9001);
        let upstream = Upstream {
            tls: Some(format!("{{server_name: back.test, {UNVERIFIED}}}")),
            ..Upstream::plain("web", &[address])
        };
        edge.routes("acme", &route_file("acme", &[upstream], &[(HOST, "web")]))
            .unwrap();
        let _nginx = start_nginx(&edge, listen);
        let router = edge.start().unwrap();
        for (kind, expected) in [
            ("grpc", expected),
            ("grpc+proto", expected),
            ("grpc-web", "HTTP/1.1"),
        ] {
            let request =
                Request::post(url("/")).header("content-type", format!("application/{kind}"));
            let mut client = edge.client(version, HOST).unwrap();
            let response = client.exchange(request.body(body("")).unwrap()).unwrap();
            assert_eq!(response.body(), expected, "{kind}");
        }
        assert_eq!(
            router
                .metric("router_upstream_endpoint_ejections_total")
                .unwrap(),
            0
        );
    }
}

fn requests_wait_for_the_slow_handshake_of_an_only_endpoint(version: Version) {
    for protocol in ["http1", "http2"] {
        let mut edge = edge_for_all("slow-handshake");
        edge.more = "timeouts: {connect: 1s}\n".to_owned();
        let upstream = Upstream {
            protocol,
            tls: Some(format!("{{server_name: back.test, {UNVERIFIED}}}")),
            ..Upstream::plain("web", &[edge.port(9001)])
        };
        edge.routes("acme", &route_file("acme", &[upstream], &[(HOST, "web")]))
            .unwrap();
        let mut nginx = start_nginx(&edge, "http2");
        let _router = edge.start().unwrap();
        let clients = [(); 3].map(|()| edge.client(version, HOST).unwrap());
        nginx.signal(Signal::SIGSTOP);
        let requests =
            clients.map(|mut it| thread::spawn(move || it.exchange(get("/")).unwrap().status()));
        // The stall is what is tested: it must outlast the connect timeout.
        thread::sleep(std::time::Duration::from_millis(1500));
        nginx.signal(Signal::SIGCONT);
        assert_eq!(
            requests.map(|it| it.join().unwrap()),
            [200; 3],
            "{protocol}"
        );
    }
}

/// Listens on port 9001 with TLS, and responds with the HTTP version of the request.
fn start_nginx(edge: &Edge, listen: &str) -> Process {
    let (home, address) = (edge.folder(), edge.port(9001));
    version_1(home, "back");
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; server {{ listen {address} ssl {listen}; \
         ssl_certificate back.crt; ssl_certificate_key back.key; return 200 $server_protocol; }} }}"
    );
    std::fs::write(home.join("nginx.conf"), config).unwrap();
    let mut nginx = std::process::Command::new("nginx");
    nginx
        .args(["-e", "stderr", "-c", "nginx.conf", "-p"])
        .arg(home);
    let nginx = Process::start("nginx", nginx, None, home).unwrap();
    harness::wait::until_true("NGINX", || std::net::TcpStream::connect(address).is_ok()).unwrap();
    nginx
}
