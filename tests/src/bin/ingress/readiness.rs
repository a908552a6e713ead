//! The controller's response to kubelet's probes.
//!
//! ingress-nginx asks NGINX at every probe. F5's controller stays ready once NGINX has its first configuration. Neither
//! delays a probe while it tests a configuration, so this server needs a thread of its own.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Responds to probes for as long as the process runs.
pub(crate) fn serve(listener: &TcpListener, nginx_port: u16, stays_ready: bool) {
    let mut is_ready = false;
    for kubelet in listener.incoming().flatten() {
        is_ready = (is_ready && stays_ready) || is_healthy(nginx_port).unwrap_or(false);
        // kubelet may have given up on this probe.
        let _ = respond(kubelet, is_ready);
    }
}

fn is_healthy(nginx_port: u16) -> io::Result<bool> {
    let mut nginx = TcpStream::connect((Ipv4Addr::LOCALHOST, nginx_port))?;
    nginx.set_read_timeout(Some(TIMEOUT))?;
    nginx.write_all(b"GET /healthz HTTP/1.0\r\n\r\n")?;
    let response = io::read_to_string(nginx)?;
    // kubelet accepts a redirect too.
    let status = response.split(' ').nth(1).unwrap_or_default();
    Ok(status.starts_with(['2', '3']))
}

fn respond(mut kubelet: TcpStream, is_ready: bool) -> io::Result<()> {
    kubelet.set_read_timeout(Some(TIMEOUT))?;
    if kubelet.read(&mut [0; 4096])? == 0 {
        return Ok(());
    }
    let status = if is_ready {
        "200 OK"
    } else {
        "503 Service Unavailable"
    };
    kubelet.write_all(format!("HTTP/1.0 {status}\r\n\r\n").as_bytes())
}
