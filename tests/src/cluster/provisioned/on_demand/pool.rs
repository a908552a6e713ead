//! The pool's files, and the reinstallation of a host for its `reimage` hook.

use std::fs;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::OnDemand;
use crate::folder;
use crate::hosts::real_host::RealHost;
use crate::tool::Tool;

/// Only the harness can boot a host. The hook leaves a request, as it would with an installation server, and prints the new key.
const HOOK: &str = r#"set -e
: >"$GATEHOUSE_HOST.reimage"
until [ -e "$GATEHOUSE_HOST.reimaged" ]; do sleep 0.1; done
cat "$GATEHOUSE_HOST.reimaged"
rm "$GATEHOUSE_HOST.reimaged"
"#;

/// A host that the pool has had reinstalled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reimaged {
    /// Its name in the pool.
    pub host: String,
    /// Whether it was on and held nothing of a cluster any more.
    pub was_reset: bool,
}

impl OnDemand {
    pub(super) fn write_pool(&self) -> Result<()> {
        Tool::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f", "ssh-key"])
            .folder(&self.site.home)
            .succeed()?;
        let mut hosts: Vec<Value> = Vec::new();
        for real in &self.site.hosts {
            self.authorize(real)?;
            let host = real.host();
            hosts.push(json!({"name": host.name, "address": host.v4, "host_key": real.host_key()}));
        }
        let pool = json!({
            "state": "pool",
            "reimage": {"command": ["sh", "reimage.sh"]},
            // A test host cannot grow, so the hook only records its calls.
            "resize": {"command": ["sh", "-c", "echo $GATEHOUSE_HOST $GATEHOUSE_SIZE >>resized"]},
            "ssh": {"key": "ssh-key"},
            "hosts": hosts,
        });
        self.site.write("reimage.sh", HOOK)?;
        self.site.write("pool.yaml", &format!("{pool:#}\n"))
    }

    fn authorize(&self, host: &RealHost) -> Result<()> {
        let key = fs::read(self.site.home.join("ssh-key.pub"))?;
        let append = host.tool(&["sh", "-c", "cat >>/root/.ssh/authorized_keys"])?;
        append.input(key).succeed().map(drop)
    }

    pub(super) fn serve_reimage_hooks(&mut self) -> Result<()> {
        let names = self.site.hosts.iter().map(|it| it.host().name.clone());
        for host in names.collect::<Vec<_>>() {
            let request = self.site.home.join(format!("{host}.reimage"));
            if fs::remove_file(&request).is_err() {
                continue;
            }
            let look = "! ls -d /etc/kubernetes /opt/gatehouse/bin 2>/dev/null | grep -q .";
            let was_reset = self.site.host(&host).succeed(&["sh", "-c", look]).is_ok();
            self.reinstall(&host)?;
            let key = self.site.host(&host).host_key();
            folder::write(&request.with_extension("reimaged"), format!("{key}\n"))?;
            self.reimaged.push(Reimaged { host, was_reset });
        }
        Ok(())
    }

    /// Cuts a host's power.
    ///
    /// # Errors
    /// If there is no such host.
    pub fn power_off(&mut self, name: &str) -> Result<()> {
        let index = self.index(name)?;
        let host = &mut self.site.hosts[index];
        if host.is_on() {
            host.kill()?;
        }
        Ok(())
    }

    /// Boots a host that is off, with its disk as it was.
    ///
    /// # Errors
    /// If it does not boot.
    pub fn power_on(&mut self, name: &str) -> Result<()> {
        let index = self.index(name)?;
        self.site.hosts[index].boot().map(drop)
    }

    /// Reinstalls a free host as an operator would, and gives the pool its new key.
    ///
    /// # Errors
    /// If it does not boot, or is leased.
    pub fn reimage_by_hand(&mut self, name: &str) -> Result<()> {
        self.reinstall(name)?;
        let key = self.site.host(name).host_key();
        let command = ["pool", "mark-clean", name, "--host-key", key];
        self.site.provision(&command, 0).map(drop)
    }

    /// Discards a host's disk, and boots it at the same address with an empty one and a new SSH host key.
    fn reinstall(&mut self, name: &str) -> Result<()> {
        self.power_off(name)?;
        let index = self.index(name)?;
        let place = self.site.hosts.remove(index).host().clone();
        let mut host = RealHost::new(&self.site.root, place)?;
        host.add_node_volumes()?;
        host.boot()?;
        self.authorize(&host)?;
        self.site.take_in(host)
    }

    fn index(&self, name: &str) -> Result<usize> {
        let index = self.site.hosts.iter().position(|it| it.host().name == name);
        index.with_context(|| format!("there is no host {name}"))
    }
}
