//! wireguard-go, as a child process, over the protocol of <https://www.wireguard.com/xplatform/>.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use registry_client::hex::{from_hex, to_hex};

use super::device::{Configuration, Device, FWMARK, Handshakes, KEEPALIVE_SECONDS};
use crate::host::run::ip;
use crate::tunnel::{DEVICE, PORT, PublicKey, USERSPACE};

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Userspace(Child);

impl Userspace {
    pub(super) fn start() -> Result<Self> {
        // A persistent device keeps its routes across a restart, so connections pause and do not fail.
        if ip(&format!("link show dev {DEVICE}")).is_err() {
            ip(&format!("tuntap add dev {DEVICE} mode tun"))?;
        }
        let mut command = Command::new(USERSPACE);
        let child = command
            .args(["--foreground", DEVICE])
            .stdin(Stdio::null())
            .spawn();
        let (mut device, started) = (Self(child.context(USERSPACE)?), Instant::now());
        while device.handshakes().is_err() {
            ensure!(
                device.0.try_wait()?.is_none() && started.elapsed() < TIMEOUT,
                "{USERSPACE} did not start"
            );
            thread::sleep(Duration::from_millis(20));
        }
        // Only once: setting the port reopens the socket.
        call(&format!("set=1\nfwmark={FWMARK}\nlisten_port={PORT}\n"))
            .with_context(|| format!("listen on UDP {PORT}"))?;
        Ok(device)
    }
}

impl Drop for Userspace {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Device for Userspace {
    fn handshakes(&self) -> Result<Handshakes> {
        let (mut handshakes, mut peer) = (Handshakes::new(), None);
        for line in call("get=1\n")? {
            match line.split_once('=') {
                Some(("public_key", key)) => {
                    peer = Some(PublicKey(from_hex(key).context("a public key is invalid")?))
                }
                Some(("last_handshake_time_sec", seconds)) => {
                    handshakes.extend(peer.zip(Some(daemon::timestamp::from_unix_seconds(
                        seconds.parse::<u64>()?,
                    ))));
                }
                _ => {}
            }
        }
        Ok(handshakes)
    }

    fn configure(&self, configuration: &Configuration<'_>) -> Result<()> {
        let mut request = format!("set=1\nprivate_key={}\n", to_hex(configuration.private_key));
        for key in &configuration.removed {
            writeln!(request, "public_key={}\nremove=true", to_hex(&key.0))?;
        }
        for peer in &configuration.peers {
            writeln!(
                request,
                "public_key={}\nendpoint={}",
                to_hex(&peer.key.0),
                peer.endpoint
            )?;
            writeln!(
                request,
                "persistent_keepalive_interval={KEEPALIVE_SECONDS}\nreplace_allowed_ips=true"
            )?;
            for address in peer.addresses {
                writeln!(request, "allowed_ip={address}/32")?;
            }
        }
        call(&request).map(drop)
    }
}

/// Returns the lines of the response.
fn call(request: &str) -> Result<Vec<String>> {
    let mut socket = UnixStream::connect(format!("/run/wireguard/{DEVICE}.sock"))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    writeln!(socket, "{request}")?;
    let mut response = Vec::new();
    for line in BufReader::new(socket).lines() {
        let line = line?;
        match line.strip_prefix("errno=") {
            Some("0") => return Ok(response),
            Some(number) => bail!("{USERSPACE} responded with error {number}"),
            None => response.push(line),
        }
    }
    bail!("{USERSPACE} closed the connection")
}
