//! TCP's congestion control on a host. Debian's default is CUBIC, but a test kernel's may be BBR.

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
