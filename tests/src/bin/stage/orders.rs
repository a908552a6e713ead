//! What a script or the playground's user can have done to the hosts.

use anyhow::{Context, Result, bail, ensure};
use harness::cluster::provisioned::Site;

use crate::arguments::Layout;

pub(crate) const HELP: &str = "
  kill HOST...      cut the power
  off HOST...       shut down cleanly
  on HOST...        boot again
  unplug HOST...    disconnect from the network
  plug HOST...      reconnect
  load HOST...      import the image gatehouse.test/web:1 (httpd on port 80) on installed workers
  traces HOST...    list its files, rules, links, mounts and units in HOST.traces
  cluster M W       overwrite cluster.yaml with one for M masters and W workers";

/// Carries out one order, and gives the line that answers it.
pub(crate) fn answer(site: &mut Site, line: &str) -> String {
    response(match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["cluster", masters, workers] => write_cluster(site, masters, workers),
        [order, ref hosts @ ..] if !hosts.is_empty() => on_hosts(site, order, hosts),
        _ => Err(unknown(line)),
    })
}

/// The line that reports an order's result.
pub(crate) fn response(done: Result<()>) -> String {
    match done {
        Ok(()) => "# ok".to_owned(),
        Err(error) => format!("# failed: {error:#}").replace('\n', " | "),
    }
}

fn unknown(order: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "unknown command {order:?}: use kill, off, on, unplug, plug, load or traces with host names, or `cluster M W`"
    )
}

fn position(site: &Site, name: &str) -> Result<usize> {
    let found = site.hosts.iter().position(|it| it.host().name == name);
    found.with_context(|| {
        format!("there is no host {name}: add it as a spare when you start the playground")
    })
}

fn write_cluster(site: &Site, masters: &str, workers: &str) -> Result<()> {
    ensure!(
        !site.fleet.routers.is_empty(),
        "in the tutorial you write cluster.yaml yourself: run `provisioner init`"
    );
    let layout = Layout::parse(masters, workers, &[])?;
    for name in layout.hosts() {
        position(site, &name)?;
    }
    site.write_cluster(&layout.plan()).map(drop)
}

fn on_hosts(site: &mut Site, order: &str, names: &[&str]) -> Result<()> {
    // A mistyped name changes nothing, on the other hosts either.
    let positions = names.iter().map(|name| position(site, name));
    for (index, &name) in positions
        .collect::<Result<Vec<_>>>()?
        .into_iter()
        .zip(names)
    {
        let host = &mut site.hosts[index];
        if matches!(order, "off" | "load" | "traces") {
            ensure!(host.is_on(), "host {name} is off: switch it on first");
        }
        match order {
            "kill" => host.kill(),
            "off" => host.shutdown(),
            // Not `boot`: that waits for all units, and those of a cluster wait for other hosts.
            "on" => host.switch_on(),
            "unplug" => site.fleet.network.unplug(host.host()),
            "plug" => site.fleet.network.plug(host.host()),
            "load" => site.load_shop(&[name]),
            "traces" => {
                let text = site.traces(name)?.join("\n") + "\n";
                site.write(&format!("{name}.traces"), &text)
            }
            _ => bail!(unknown(order)),
        }?;
    }
    Ok(())
}
