//! TCP's congestion control on a host. Debian's default is CUBIC, but a test kernel's may be BBR.

use std::net::IpAddr;

use anyhow::Result;

use super::namespace::Namespace;
use crate::tool::Tool;

/// Selects CUBIC for all connections over the host's present IPv4 routes. This also overrides a listener's choice.
///
/// It uses routes because a namespace's default must be in the machine's `tcp_allowed_congestion_control`, where CUBIC may be missing.
///
/// # Errors
/// If the kernel has no CUBIC.
pub fn force_cubic(host: &Namespace) -> Result<()> {
    let ip = || Tool::new("ip").namespace(Some(host));
    let routes = ip().args(["-4", "route", "show"]).succeed()?;
    let routes = routes.replace("linkdown", "");
    let commands = routes.lines();
    let commands = commands.map(|route| format!("route replace {route} congctl cubic\n"));
    let commands = String::from_iter(commands);
    ip().args(["-batch", "-"]).input(commands).succeed()?;
    Ok(())
}

/// Selects CUBIC towards these neighbours only. Other connections get Reno, unless their listener chooses, so none has BBR by chance.
///
/// # Errors
/// If the kernel has no CUBIC.
pub fn force_cubic_towards(host: &Namespace, neighbours: &[IpAddr]) -> Result<()> {
    Tool::new("sysctl")
        .args(["-w", "net.ipv4.tcp_congestion_control=reno"])
        .namespace(Some(host))
        .succeed()?;
    let commands = neighbours.iter();
    let commands = commands.map(|it| format!("route replace {it} dev eth0 congctl cubic\n"));
    Tool::new("ip")
        .args(["-batch", "-"])
        .input(String::from_iter(commands))
        .namespace(Some(host))
        .succeed()?;
    Ok(())
}
