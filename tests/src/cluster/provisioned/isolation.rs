//! What a neighbour reaches of a cluster, and what it could read on the wire.

use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use socket2::{Domain, SockFilter, Socket, Type};

use super::Site;
use crate::guard::knock;
use crate::tool::Tool;

impl Site {
    /// The NodePort that [`Site::add_node_port`] opens.
    pub const NODE_PORT: u16 = 30080;

    /// Copies this machine's wireguard-go to a host, whose kernel may have no WireGuard.
    ///
    /// # Errors
    /// If it is not installed.
    pub fn install_wireguard_go(&self, host: &str) -> Result<()> {
        const BINARY: &str = "/usr/bin/wireguard-go";
        self.host(host).copy_in(Path::new(BINARY), BINARY, 0o755)
    }

    /// Gives a Service a NodePort.
    ///
    /// # Errors
    /// If there is no such Service.
    pub fn add_node_port(&self, master: &str, service: &str) -> Result<()> {
        let patch = serde_json::json!({"spec": {"type": "NodePort", "ports": [{"port": 80, "nodePort": Self::NODE_PORT}]}});
        self.kubectl(
            master,
            &["patch", "service", service, "--patch", &patch.to_string()],
        )
        .map(drop)
    }

    /// Which of a Service's `pod`, `ClusterIP` and `NodePort` the untrusted host reaches with a route through a worker.
    ///
    /// # Errors
    /// If the worker does not reach them itself, so that silence would prove nothing.
    pub fn neighbour_reaches(
        &self,
        master: &str,
        service: &str,
        worker: &str,
    ) -> Result<Vec<&'static str>> {
        let (worker, neighbour) = (self.host(worker).host(), &self.stranger.namespace);
        let address = |kind, path: &str| {
            let address = self.kubectl(
                master,
                &["get", kind, service, &format!("-o=jsonpath={path}")],
            )?;
            anyhow::Ok(SocketAddr::new(address.parse()?, 80))
        };
        let targets = [
            (
                "pod",
                address("endpoints", "{.subsets[0].addresses[0].ip}")?,
            ),
            ("ClusterIP", address("service", "{.spec.clusterIP}")?),
            ("NodePort", SocketAddr::new(worker.v4, Self::NODE_PORT)),
        ];
        for range in ["10.244.0.0/16", "10.96.0.0/16"] {
            let route =
                Tool::new("ip").args(["route", "replace", range, "via", &worker.v4.to_string()]);
            ensure!(
                route.namespace(Some(neighbour)).run()?.status.success(),
                "cannot add a route to {range}"
            );
        }
        // The host has no route to the Service network. kube-proxy sets up a ClusterIP with its NodePort.
        crate::cluster::wait::until_true("the worker to reach the Service", || {
            [targets[0], targets[2]]
                .iter()
                .all(|it| !knock::is_shut(&worker.namespace, it.1))
        })?;
        let connects = |to| {
            neighbour.run(move || TcpStream::connect_timeout(&to, Duration::from_secs(3)).is_ok())
        };
        Ok(targets
            .into_iter()
            .filter(|it| connects(it.1))
            .map(|it| it.0)
            .collect())
    }

    /// Whether a text appears in a frame on a host's network card while `action` runs.
    ///
    /// # Errors
    /// If no frame can be captured.
    pub fn is_readable(
        &self,
        host: &str,
        text: &str,
        action: impl FnOnce() + Send,
    ) -> Result<bool> {
        let socket = self.host(host).host().namespace.run(|| {
            let all_protocols = i32::from(3_u16.to_be());
            let socket = Socket::new(Domain::PACKET, Type::RAW, Some(all_protocols.into()))?;
            // Classic BPF: load the device's index (SKF_AD_IFINDEX), and keep the frame if it is the card's.
            let card = nix::net::if_::if_nametoindex("eth0")?;
            let filter = [
                (0x20, 0, 0xffff_f008),
                (0x15, 1, card),
                (0x06, 0, u32::MAX),
                (0x06, 0, 0),
            ];
            socket.attach_filter(
                &filter.map(|(code, otherwise, value)| SockFilter::new(code, 0, otherwise, value)),
            )?;
            socket.set_read_timeout(Some(Duration::from_millis(20)))?;
            anyhow::Ok(socket)
        })?;
        let (mut frame, mut frames, mut is_readable) = (vec![0; 1 << 16], 0, false);
        thread::scope(|scope| {
            let action = scope.spawn(action);
            loop {
                match (&socket).read(&mut frame) {
                    Ok(length) => {
                        frames += 1;
                        is_readable |= String::from_utf8_lossy(&frame[..length]).contains(text);
                    }
                    Err(_) if action.is_finished() => break,
                    Err(_) => {}
                }
            }
        });
        ensure!(frames > 0, "no frame was captured on {host}");
        Ok(is_readable)
    }
}
