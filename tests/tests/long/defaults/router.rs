//! What the router passes on, and what it does not.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use harness::cluster::provisioned::{ZONE, shop};
use harness::cluster::wait;
use socket2::SockRef;

use super::Installation;

/// curl keeps cookies as a browser does.
pub(super) fn a_cookie_stays_with_its_host(installation: &Installation) {
    let Installation { owner, cluster, .. } = installation;
    let page = format!(
        "#!/bin/sh\nprintf 'Set-Cookie: session=secret; Domain={ZONE}; Path=/\\r\\nContent-Type: text/plain\\r\\n\\r\\n%s' \"$HTTP_COOKIE\"\n"
    );
    let install = "cat >/www/cgi-bin/login; chmod 755 /www/cgi-bin/login";
    let pods = crate::kubectl(owner, "get pods -l=app=shop -o=name").unwrap();
    for pod in pods.lines() {
        let exec = ["exec", "-i", pod, "--", "sh", "-ec", install];
        owner.kubectl_with(&exec, &page).unwrap();
    }
    let jar = owner.home().join("cookies");
    let jar = jar.to_str().unwrap();
    let get = |url: &str| owner.curl(&["-v", "-b", jar, "-c", jar, url]).unwrap();
    let login = format!("{}cgi-bin/login", shop(cluster));
    get(&login);
    let again = get(&login);
    assert!(again.starts_with("session=secret 200"), "{again}");

    let neighbour = format!("shop-apps-neighbour.{ZONE}");
    owner
        .resolve(&neighbour, installation.platform.router_address())
        .unwrap();
    let elsewhere = get(&format!("https://{neighbour}/"));
    assert!(
        elsewhere.contains("> GET /") && !elsewhere.contains("secret"),
        "{elsewhere}"
    );
}

/// The cluster has a single host, so two endpoints on another machine stand for a database's replicas.
pub(super) fn a_command_reaches_only_one_endpoint(installation: &Installation) {
    const COMMAND: &[u8; 14] = b"INCR balance\r\n";
    const PORT: u16 = 20_999;
    let platform = &installation.platform;
    let machine = &platform.site.stranger;
    let endpoints = [(); 2].map(|()| {
        let listener = machine.namespace.run(|| TcpListener::bind((machine.v4, 0)));
        let listener = listener.unwrap();
        listener.set_nonblocking(true).unwrap();
        listener
    });
    let [first, second] = endpoints.each_ref().map(|it| it.local_addr().unwrap());
    let script = format!(
        "export GATEHOUSE_REGISTRY={} GATEHOUSE_CA=/etc/kubernetes/pki/ca.crt GATEHOUSE_TOKEN_FILE=/etc/gatehouse/operator.token
        router registry zone add ledger tcp:{PORT} --address {}
        router registry route add tcp:{PORT} --tenant ledger --passthrough --endpoint {first} {second}",
        platform.registry_url(),
        machine.v4,
    );
    platform.on_edge(&script).unwrap();

    let public = SocketAddr::new(platform.router_address(), PORT);
    let mut client = wait::until_ok("the port", || {
        Ok(machine.namespace.run(|| TcpStream::connect(public))?)
    })
    .unwrap();
    client.write_all(COMMAND).unwrap();
    let accept = || endpoints.iter().find_map(|it| it.accept().ok());
    let (mut connection, _) = wait::until("the router's connection", accept).unwrap();
    let mut received = [0; COMMAND.len()];
    connection.read_exact(&mut received).unwrap();
    assert_eq!(&received, COMMAND);
    // The endpoint dies before it replies.
    SockRef::from(&connection)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
    drop(connection);

    client
        .set_read_timeout(Some(Duration::from_mins(1)))
        .unwrap();
    let end = client.read(&mut [0]).unwrap_err();
    assert_eq!(end.kind(), std::io::ErrorKind::ConnectionReset);
    assert!(accept().is_none(), "another endpoint got the command");
}
