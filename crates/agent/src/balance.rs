//! `provisioner balance`: what kubelet and kube-proxy on a worker take for the API server, and flannel for etcd.
//!
//! It passes bytes on to a master that is ready. A master that fails loses its connections, so that clients connect anew
//! and meet another one, without a hand and without a virtual address.

mod masters;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use daemon::notify::{READY, notify};
use daemon::watch::{WatchOptions, Watcher};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use self::masters::Masters;
use crate::host::get::{self, Trust};

/// How often each master is asked whether it is ready.
const EVERY: Duration = Duration::from_secs(1);
/// How long it may take to answer. An API server under load is slow, and no better left alone.
const ANSWER: Duration = Duration::from_secs(5);
/// How long a connection to a master may take.
const CONNECT: Duration = Duration::from_secs(2);
/// A master that acknowledges nothing for so long is gone.
const UNACKNOWLEDGED: Duration = Duration::from_secs(10);
/// How often a silent connection is probed: a kubelet that only listens would not notice either.
const PROBE: Duration = Duration::from_secs(5);

/// What `provisioner balance` is told.
#[derive(Clone, Debug, Args)]
pub struct BalanceArgs {
    /// Address to listen on
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:8443")]
    pub listen: SocketAddr,
    /// File with the masters' addresses, one per line; reloaded when it changes. Their port is that of --listen
    #[arg(long, value_name = "FILE")]
    pub masters: PathBuf,
    /// PEM file of the CA that signs the API servers' certificates. With it, they are probed for readiness;
    /// without it, masters that accept connections are preferred
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
}

/// Runs until SIGTERM or SIGINT.
pub(crate) fn run(args: &BalanceArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        let listener = TcpListener::bind(args.listen)
            .await
            .with_context(|| format!("listen on {}", args.listen))?;
        tokio::select! {
            result = serve(listener, args) => result,
            _ = terminate.recv() => Ok(()),
            _ = interrupt.recv() => Ok(()),
        }
    })
}

async fn serve(listener: TcpListener, args: &BalanceArgs) -> Result<()> {
    let masters = Arc::new(Masters::default());
    let mut trust = reload(args, &masters)?;
    let hangup = signal(SignalKind::hangup())?;
    let sources = || {
        let list = std::iter::once(&args.masters);
        list.chain(&args.ca).cloned().collect()
    };
    let mut watcher = Watcher::new(hangup, WatchOptions::default(), sources());
    let mut checks = tokio::time::interval(EVERY);
    checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    notify(READY);
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => drop(tokio::spawn(pass_on(client, Arc::clone(&masters), trust.is_some()))),
                Err(error) => {
                    // Out of files, as a rule: some are closed soon.
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(Duration::from_millis(100)).await;
                }
            },
            _ = checks.tick() => if let Some(trust) = &trust { check(&masters, trust) },
            _ = watcher.changed() => {
                match reload(args, &masters) {
                    Ok(read) => trust = read,
                    Err(error) => tracing::error!(error = format!("{error:#}"), "reload failed; keeping the last good configuration"),
                }
                watcher.loaded(sources());
            }
        }
    }
}

/// Reads both files before anything changes.
fn reload(args: &BalanceArgs, masters: &Masters) -> Result<Option<Trust>> {
    let addresses = read(&args.masters, args.listen.port())?;
    let trust = args.ca.as_deref().map(|it| Trust::read(it, None));
    let trust = trust.transpose()?;
    masters.set(&addresses);
    tracing::info!(?addresses, "loaded the list of masters");
    Ok(trust)
}

/// The addresses in a list of masters. `#` begins a comment.
fn read(list: &Path, port: u16) -> Result<Vec<SocketAddr>> {
    let text = std::fs::read_to_string(list).with_context(|| format!("read {}", list.display()))?;
    let mut addresses = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        let address = line.parse::<IpAddr>().map(|it| SocketAddr::new(it, port));
        let address = address.or_else(|_| line.parse());
        let place = || format!("{}:{}: `{line}`", list.display(), number + 1);
        addresses.push(address.with_context(place)?);
    }
    anyhow::ensure!(!addresses.is_empty(), "{}: no masters", list.display());
    Ok(addresses)
}

/// Begins a check of each master whose last one has ended.
fn check(masters: &Arc<Masters>, trust: &Trust) {
    for master in masters.due() {
        let (masters, trust) = (Arc::clone(masters), trust.clone());
        tokio::spawn(async move {
            let url = format!("https://{}/readyz", master.address);
            let answer = get::check(&url, Some(&trust), ANSWER).await;
            masters.note(&master, answer.map_err(|it| format!("{it:#}")));
        });
    }
}

/// `is_checked`: somebody else finds out which masters work. etcd would log each such attempt.
async fn pass_on(mut client: TcpStream, masters: Arc<Masters>, is_checked: bool) {
    for master in masters.in_order() {
        let connected = timeout(CONNECT, TcpStream::connect(master.address)).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if !is_checked {
            let result = connected.as_ref().map(drop).map_err(ToString::to_string);
            masters.note(&master, result);
        }
        let mut server = match connected.and_then(|it| prepare(&it).map(|()| it)) {
            Ok(server) => server,
            Err(error) => {
                tracing::debug!(master = %master.address, %error, "no connection");
                continue;
            }
        };
        let _ = client.set_nodelay(true);
        let mut user = master.used();
        tokio::select! {
            _ = copy_bidirectional(&mut client, &mut server) => {}
            () = user.end() => {}
        }
        return;
    }
    tracing::warn!("no master is reachable");
}

fn prepare(server: &TcpStream) -> io::Result<()> {
    server.set_nodelay(true)?;
    let socket = SockRef::from(server);
    socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED))?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(PROBE).with_interval(PROBE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ServerConfig, ServerConnection, StreamOwned};
    use std::fs;
    use std::io::{Read, Write};
    use std::net::TcpStream as Client;
    use std::sync::atomic::{AtomicU16, Ordering};
    use std::thread;
    use std::time::Instant;

    /// Ten times what anything here takes on a busy machine.
    const PATIENCE: Duration = Duration::from_secs(30);

    /// Something that speaks TLS as an API server does: answers `/readyz` with a status that can be changed, and tells
    /// anybody else its name until they leave.
    struct Server {
        address: SocketAddr,
        status: Arc<AtomicU16>,
    }

    fn server(name: u8, config: &Arc<ServerConfig>) -> Server {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let status = Arc::new(AtomicU16::new(200));
        let (said, config) = (Arc::clone(&status), Arc::clone(config));
        thread::spawn(move || {
            while let Ok((mut socket, _)) = listener.accept() {
                let (said, config) = (Arc::clone(&said), Arc::clone(&config));
                thread::spawn(move || {
                    let mut first = [0];
                    // A handshake begins with 22; this test's own clients say something else.
                    if socket.peek(&mut first).is_ok() && first[0] == 22 {
                        let session = ServerConnection::new(config).unwrap();
                        let mut stream = StreamOwned::new(session, socket);
                        let _ = stream.read(&mut [0; 1024]);
                        let status = said.load(Ordering::Relaxed);
                        let _ = write!(stream, "HTTP/1.1 {status} x\r\n\r\n");
                        stream.conn.send_close_notify();
                        let _ = stream.flush();
                        return;
                    }
                    while matches!(socket.read(&mut first), Ok(1)) {
                        let _ = socket.write_all(&[name]);
                    }
                });
            }
        });
        Server { address, status }
    }

    fn tls() -> (String, Arc<ServerConfig>) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let ca = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        let leaf = leaf.signed_by(&key, &issuer).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf.der().clone()], key)
            .unwrap();
        (ca, Arc::new(config))
    }

    /// Who answers on this connection; `None` once it has ended.
    fn ask(client: &mut Client) -> Option<u8> {
        client.write_all(b"?").ok()?;
        let mut name = [0];
        client.read_exact(&mut name).ok()?;
        Some(name[0])
    }

    fn until(what: &str, mut holds: impl FnMut() -> bool) {
        let end = Instant::now() + PATIENCE;
        while !holds() {
            assert!(Instant::now() < end, "{what}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    #[test]
    fn clients_reach_whoever_is_ready_and_follow_the_list() {
        let (ca, config) = tls();
        let [one, two, three] = [1, 2, 3].map(|name| server(name, &config));
        one.status.store(500, Ordering::Relaxed);
        let folder = tempfile::tempdir().unwrap();
        let (list, ca_file) = (folder.path().join("masters"), folder.path().join("ca.crt"));
        fs::write(&ca_file, ca).unwrap();
        let put = |masters: &[&Server]| {
            let lines: Vec<String> = masters
                .iter()
                .map(|it| format!("{} # m", it.address))
                .collect();
            fs::write(folder.path().join("new"), lines.join("\n")).unwrap();
            fs::rename(folder.path().join("new"), &list).unwrap();
        };
        put(&[&one, &two]);
        let (sender, receiver) = std::sync::mpsc::channel();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let args = BalanceArgs {
            listen: "127.0.0.1:8443".parse().unwrap(),
            masters: list.clone(),
            ca: Some(ca_file),
        };
        let balancer = thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                sender.send(listener.local_addr().unwrap()).unwrap();
                tokio::select! {
                    result = serve(listener, &args) => result.unwrap(),
                    _ = stopped => {}
                }
            });
            runtime.shutdown_background();
        });
        let address = receiver.recv().unwrap();
        let connect = || {
            let client = Client::connect(address).unwrap();
            client.set_read_timeout(Some(PATIENCE)).unwrap();
            client
        };
        // Once it knows that the first is not ready, every connection goes to the second.
        until("two alone is ready", || {
            (0..4).all(|_| ask(&mut connect()) == Some(2))
        });
        let mut client = connect();
        assert_eq!(ask(&mut client), Some(2));
        one.status.store(200, Ordering::Relaxed);
        until("one is ready, too", || ask(&mut connect()) == Some(1));
        assert_eq!(ask(&mut client), Some(2), "it was well where it was");
        two.status.store(500, Ordering::Relaxed);
        until("two loses its client", || ask(&mut client).is_none());
        let mut client = connect();
        assert_eq!(ask(&mut client), Some(1));
        // What cannot be read changes nothing.
        fs::write(&list, "master-1:8443\n").unwrap();
        put(&[&three]);
        until("one leaves the list", || ask(&mut client).is_none());
        assert_eq!(ask(&mut connect()), Some(3));
        drop(stop);
        balancer.join().unwrap();
    }

    #[test]
    fn a_list_names_its_faults() {
        let folder = tempfile::tempdir().unwrap();
        let list = folder.path().join("masters");
        fs::write(&list, "# three\n10.0.0.1\n\nfd00::1 # b\n10.0.0.2:6443\n").unwrap();
        let read = |list: &Path| super::read(list, 8443);
        let wanted = ["10.0.0.1:8443", "[fd00::1]:8443", "10.0.0.2:6443"];
        assert_eq!(read(&list).unwrap(), wanted.map(|it| it.parse().unwrap()));
        for (text, fault) in [("10.0.0.1\nx\n", "masters:2: `x`"), ("#\n", "no masters")] {
            fs::write(&list, text).unwrap();
            let error = format!("{:#}", read(&list).unwrap_err());
            assert!(error.contains(fault), "{error}");
        }
    }
}
