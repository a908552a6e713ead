//! Network devices and routes, by `ip`, which every Debian has.

use anyhow::Result;
use config::net::IpRange;

use super::super::routes;
use super::super::run::ip;
use crate::facts::Route;
use crate::layout;

/// Removes a device, if it is there, and before it what is plugged into it.
pub(super) fn remove_device(name: &str) -> Result<Vec<String>> {
    let mut removed = Vec::new();
    if ip(&format!("link show dev {name}")).is_err() {
        return Ok(removed);
    }
    let plugged = ip(&format!("-o link show master {name}")).unwrap_or_default();
    for port in plugged.lines().filter_map(device) {
        // The other end may be gone already, and this one with it.
        if ip(&format!("link delete dev {port}")).is_ok() {
            removed.push(format!("device {port}"));
        }
    }
    ip(&format!("link delete dev {name}"))?;
    removed.push(format!("device {name}"));
    Ok(removed)
}

/// Removes flannel's routes into the pods' network. `before` are the host's own.
pub(super) fn remove_routes(into: &str, before: &[Route]) -> Result<Vec<String>> {
    let (pods, all) = (IpRange::parse(into)?, routes::list()?);
    let mut removed = Vec::new();
    for route in flannels(&all, &pods, before) {
        let to = route.to;
        let via = route.via.map(|it| it.to_string()).unwrap_or_default();
        ip(&format!("-4 route delete {to} via {via} proto boot"))?;
        removed.push(format!("route to {to}"));
    }
    Ok(removed)
}

/// The routes of the host-gw backend. With VXLAN there are none: flannel's go with its device.
fn flannels<'a>(all: &'a [Route], pods: &IpRange, before: &[Route]) -> Vec<&'a Route> {
    let is_vxlan = all
        .iter()
        .any(|it| it.device.as_deref() == Some(layout::FLANNEL_DEVICE));
    let is_own = |it: &&Route| !is_vxlan && it.looks_like_host_gw(pods) && !before.contains(it);
    all.iter().filter(is_own).collect()
}

/// `7: vethab12@if2: <BROADCAST,...` is `vethab12`.
fn device(line: &str) -> Option<&str> {
    let name = line.split(": ").nth(1)?;
    Some(name.split('@').next().unwrap_or(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_read_without_its_other_end() {
        assert_eq!(
            device("7: vethab12@if2: <UP> mtu 1500 master cni0"),
            Some("vethab12")
        );
        assert_eq!(device("8: tap0: <UP> mtu 1500 master cni0"), Some("tap0"));
    }

    #[test]
    fn the_hosts_own_routes_stay() {
        let mut all = Vec::from(
            [
                "10.244.200.0/24 via 10.0.0.9 dev eth0",
                "10.244.201.0/24 dev eth0 proto kernel scope link src 10.244.201.5",
                "10.244.202.0/24 via 10.0.0.9 dev eth0 proto static",
                "10.244.208.0/20 via 10.0.0.9 dev eth0",
                "10.245.1.0/24 via 10.0.0.9 dev eth0",
                "10.244.1.0/24 via 10.0.0.2 dev eth0",
            ]
            .map(|it| routes::parse(it).unwrap()),
        );
        let pods = "10.244.0.0/16".parse().unwrap();
        assert_eq!(flannels(&all, &pods, &all[..1]), [&all[5]]);
        all.extend(routes::parse("local 10.244.3.0 dev flannel.1 table local"));
        assert!(flannels(&all, &pods, &[]).is_empty());
    }
}
