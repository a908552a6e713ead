//! Pebble, Let's Encrypt's ACME server for tests, with the DNS server that it validates names with.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use crate::address::Claim;
use crate::ca::{Ca, KeyKind};
use crate::folder::{self, Folder};
use crate::hosts::namespace::{Host, Namespace};
use crate::process::Process;
use crate::tool::Tool;
use crate::wait;

const ACME_PORT: u16 = 14_000;
const MANAGEMENT_PORT: u16 = 15_000;
const DNS_PORT: u16 = 8053;
const DNS_MANAGEMENT_PORT: u16 = 8055;

/// A CA on a loopback address of its own. It validates on the ports of an
/// [`Edge`](crate::edge::Edge), 8080 and 8443.
#[derive(Debug)]
pub struct Pebble {
    server: Process,
    dns: Process,
    address: IpAddr,
    namespace: Option<Namespace>,
    _claim: Claim,
    folder: Folder,
}

impl Pebble {
    /// Starts it. Every name resolves to `target`; `settings` are added to its configuration.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(target: IpAddr, settings: &Value) -> Result<Self> {
        Self::launch(None, target, settings)
    }

    /// As [`Pebble::start`], at a host's address, with the name server on port 8053. It cannot be restarted.
    ///
    /// # Errors
    /// If it does not start.
    pub fn start_on(host: &Host, settings: &Value) -> Result<Self> {
        host.namespace
            .run(|| Self::launch(Some(host), host.v4, settings))
    }

    fn launch(host: Option<&Host>, target: IpAddr, settings: &Value) -> Result<Self> {
        let namespace = host.map(|it| &it.namespace);
        let (claim, folder) = (Claim::new()?, Folder::new("pebble")?);
        let address = host.map_or(claim.port(0).ip(), |it| it.v4);
        let (home, at) = (folder.path(), |port| {
            SocketAddr::new(address, port).to_string()
        });
        let ca = Ca::new("CA of Pebble's own certificate")?;
        folder::write(&home.join("ca.pem"), ca.pem())?;
        let (certificate, key) = ca
            .issue(&[&address.to_string()], KeyKind::Ecdsa)?
            .write(home, "pebble")?;
        let mut config = json!({
            "listenAddress": at(ACME_PORT),
            "managementListenAddress": at(MANAGEMENT_PORT),
            "certificate": certificate,
            "privateKey": key,
            "httpPort": 8080,
            "tlsPort": 8443,
        });
        for (name, value) in settings.as_object().into_iter().flatten() {
            config[name] = value.clone();
        }
        folder::write(
            &home.join("pebble.json"),
            json!({"pebble": config}).to_string(),
        )?;

        let name_server = SocketAddr::new(address, DNS_PORT);
        let mut dns = Command::new("pebble-challtestsrv");
        dns.args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="])
            .args([
                "-defaultIPv4",
                &target.to_string(),
                "-dns01",
                &name_server.to_string(),
            ])
            .args(["-management", &at(DNS_MANAGEMENT_PORT)]);
        let dns = Process::start("dns", dns, namespace, home)?;
        listens(name_server)?;
        listens(SocketAddr::new(address, DNS_MANAGEMENT_PORT))?;
        Ok(Self {
            server: serve(address, name_server, namespace, home)?,
            dns,
            address,
            namespace: namespace.cloned(),
            _claim: claim,
            folder,
        })
    }

    /// Restarts it, with a new root and without its accounts.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn restart(&mut self) -> Result<()> {
        self.restart_with_name_server(self.name_server())
    }

    /// As [`Pebble::restart`]. From then on it validates names with this server.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn restart_with_name_server(&mut self, name_server: SocketAddr) -> Result<()> {
        self.stop();
        self.server = serve(self.address, name_server, None, self.folder.path())?;
        Ok(())
    }

    /// Kills its own name server, so that a real resolver can take that port.
    pub fn stop_name_server(&mut self) {
        self.dns.crash();
    }

    /// Kills it.
    pub fn stop(&mut self) {
        self.server.crash();
    }

    /// An address beside its own, for which `pebble.crt` in [`Pebble::file`] is valid too.
    #[must_use]
    pub fn port(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }

    /// One of its files: `ca.pem` verifies its listeners, and `root.pem` what it issues.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The URL of a path on its ACME listener; the directory is `/dir`.
    #[must_use]
    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.port(ACME_PORT))
    }

    /// The URL of a path of the DNS server's management API, such as `/set-txt`.
    #[must_use]
    pub fn dns_url(&self, path: &str) -> String {
        format!("http://{}{path}", self.port(DNS_MANAGEMENT_PORT))
    }

    /// The address of its name server.
    #[must_use]
    pub fn name_server(&self) -> SocketAddr {
        self.port(DNS_PORT)
    }

    /// Makes every name resolve to this address.
    ///
    /// # Errors
    /// If the name server does not respond.
    pub fn resolve_all_to(&self, address: IpAddr) -> Result<()> {
        self.change_dns("/set-default-ipv4", &json!({"ip": address}))
    }

    /// Adds a TXT record for a name that ends with a dot.
    ///
    /// # Errors
    /// If the name server does not respond.
    pub fn add_txt_record(&self, name: &str, value: &str) -> Result<()> {
        self.change_dns("/set-txt", &json!({"host": name, "value": value}))
    }

    fn change_dns(&self, path: &str, change: &Value) -> Result<()> {
        Tool::new("curl")
            .args(["-fsS", "--data", &change.to_string(), &self.dns_url(path)])
            .namespace(self.namespace.as_ref())
            .succeed()
            .map(drop)
    }

    /// The `acme:` section of a router that uses it, with more indented lines.
    #[must_use]
    pub fn section(&self, more: &str) -> String {
        let (directory, ca) = (self.url("/dir"), self.file("ca.pem"));
        format!(
            "acme:\n  directory: {directory}\n  ca: {}\n{more}",
            ca.display()
        )
    }

    /// How many accounts it has registered.
    #[must_use]
    pub fn accounts(&self) -> usize {
        self.count(" accounts in memory")
    }

    /// How many orders it has accepted.
    #[must_use]
    pub fn orders(&self) -> usize {
        self.count(" orders in the db")
    }

    /// How many certificates it has issued.
    #[must_use]
    pub fn issued(&self) -> usize {
        self.count("Issued certificate serial")
    }

    /// The serial number of the certificate that a listener serves for a name, if openssl verifies it
    /// with this CA's root.
    #[must_use]
    pub fn verified(&self, listener: SocketAddr, name: &str) -> Option<String> {
        let shown = Tool::new("openssl")
            .args(["s_client", "-verify_return_error", "-verify_hostname", name])
            .args(["-servername", name, "-connect", &listener.to_string()])
            .args([Path::new("-CAfile"), &self.file("root.pem")])
            .namespace(self.namespace.as_ref())
            .input("");
        let serial = Tool::new("openssl").args(["x509", "-noout", "-serial"]);
        serial.input(shown.succeed().ok()?).succeed().ok()
    }

    /// Waits until [`Pebble::verified`] gives a serial number.
    ///
    /// # Errors
    /// If that does not happen.
    pub fn wait_for(&self, listener: SocketAddr, name: &str) -> Result<String> {
        let what = format!("a certificate for {name} at {listener}");
        wait::until(&what, 2 * wait::PATIENCE, || self.verified(listener, name))
    }

    fn count(&self, needle: &str) -> usize {
        self.server.log().matches(needle).count()
    }
}

fn serve(
    address: IpAddr,
    name_server: SocketAddr,
    namespace: Option<&Namespace>,
    home: &Path,
) -> Result<Process> {
    let mut command = Command::new("pebble");
    command
        .args([Path::new("-config"), &home.join("pebble.json")])
        .args(["-strict", "-dnsserver", &name_server.to_string()])
        .envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
    let server = Process::start("pebble", command, namespace, home)?;
    listens(SocketAddr::new(address, ACME_PORT))?;
    listens(SocketAddr::new(address, MANAGEMENT_PORT))?;
    let root = Tool::new("curl")
        .namespace(namespace)
        .args(["--silent", "--show-error", "--fail", "--cacert"])
        .args([home.join("ca.pem")])
        .args([format!(
            "https://{}/roots/0",
            SocketAddr::new(address, MANAGEMENT_PORT)
        )])
        .succeed()?;
    folder::write(&home.join("root.pem"), root)?;
    Ok(server)
}

fn listens(address: SocketAddr) -> Result<()> {
    let what = format!("Pebble to listen on {address}");
    wait::until_true(&what, || TcpStream::connect(address).is_ok())
}
