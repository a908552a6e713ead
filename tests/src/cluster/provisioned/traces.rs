//! What a cluster has made on a host, to compare before and after.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Site;
use crate::wait;

const CLEARING: Duration = Duration::from_secs(5);

impl Site {
    /// Everything that a cluster could leave on a host: files with their owners, modes and hashes, rules, devices, routes,
    /// mounts and units. What the system itself goes on writing is left out, as are the backups, which stay, and what a login by SSH brings
    /// and keeps for ten seconds after its end: `/run/user`, the user's manager, and `systemd-oomd`, which that one names.
    ///
    /// # Errors
    /// If it cannot be looked at.
    pub fn traces(&self, host: &str) -> Result<Vec<String>> {
        const LOOK: &str = r#"
            roots="/ /run /var/lib/containerd /var/lib/docker /var/lib/etcd /var/lib/kubelet"
            find $roots -xdev \( -path /run/gatehouse/kernel -o -path /var/log -o -path /var/tmp -o -path /tmp -o -path '/run/systemd/*' \
                -o -path /run/user -o -path /run/log -o -path /run/udev -o -path /run/utmp -o -path /var/lib/systemd \
                -o -path /run/cloud-init -o -path /run/blkid -o -path /run/sshd.pid -o -path /run/motd.dynamic -o -path /run/xtables.lock \
                -o -path '/var/backups/gatehouse*' -o -path /opt/test-tools -o -path /usr/share -o -path /root/.ssh -o -name lost+found \) -prune -o -printf '%p %y %m %u %l\n' \
                -type f -exec sha256sum {} +
            nft list ruleset
            iptables-legacy-save 2>/dev/null | grep -v '^[#:]' || :
            ip -o link | sed 's/@.*//'
            ip route show table all
            ip rule
            cut -d ' ' -f 2 /proc/self/mounts | grep -v '^/run/user/'
            systemctl list-units --all --plain --no-legend --type=service | cut -d ' ' -f 1 | grep -v -e '^user' -e '^systemd-oomd'
            systemctl list-units --plain --no-legend 'kubepods*' 'cri-containerd-*' 'docker-*' | cut -d ' ' -f 1
        "#;
        // They are there before, as volumes, and those who use them set their modes.
        let is_volume = |line: &str| {
            let path = line.split(" d ").next().unwrap_or_default();
            path.starts_with("/var/lib/") && path.matches('/').count() == 3
        };
        let host = self.host(host);
        // A reset keeps the packages that a cluster has installed.
        host.install(&["nftables"])?;
        // Its route comes a second or two after the link is up, with the end of duplicate address detection.
        wait::until_true("the host's link-local address", || {
            let routes = host.succeed(&["ip", "-6", "route", "show", "table", "local"]);
            routes.is_ok_and(|it| it.contains("local fe80:"))
        })?;
        let text = host.succeed(&["sh", "-c", LOOK])?;
        let lines = text.lines().filter(|line| !is_volume(line));
        let mut lines: Vec<String> = lines.map(str::to_owned).collect();
        lines.sort();
        Ok(lines)
    }

    /// Insists that a host has these [traces](Site::traces) and no others.
    ///
    /// # Errors
    /// With what came and what went, a line each.
    pub fn is_as_before(&self, host: &str, before: &[String]) -> Result<()> {
        let mut after = self.traces(host)?;
        // The kernel and systemd clear away behind ended processes in their own time.
        let began = Instant::now();
        while after != before && began.elapsed() < CLEARING {
            after = self.traces(host)?;
        }
        let came = after.iter().filter(|it| before.binary_search(it).is_err());
        let went = before.iter().filter(|it| after.binary_search(it).is_err());
        let came = came.map(|it| format!("\n  came: {it}"));
        let told: String = came
            .chain(went.map(|it| format!("\n  went: {it}")))
            .collect();
        ensure!(after == before, "{host} is not as it was:{told}");
        Ok(())
    }

    /// When each of the cluster's units on a host was started; nothing where there is none.
    ///
    /// # Errors
    /// If systemd cannot be asked.
    pub fn units(&self, host: &str) -> Result<String> {
        const LOOK: &str = "for unit in $(systemctl list-units --plain --no-legend 'kube*' 'etcd*' 'flanneld*' 'docker*' \
                'containerd*' 'gatehouse-[mr]*' 'nodeguard*' | cut -d ' ' -f 1); do
                systemctl show --value --property=Id,ActiveEnterTimestampMonotonic \"$unit\"
            done";
        self.host(host).succeed(&["sh", "-c", LOOK])
    }

    /// Changes if anything of a cluster on a host is made anew: times of files, and when units began.
    ///
    /// # Errors
    /// If it cannot be looked at.
    pub fn fingerprint(&self, host: &str) -> Result<String> {
        const LOOK: &str =
            "find /etc /opt/gatehouse /var/lib/gatehouse -type f -printf '%p %T@\\n' | sort";
        Ok(self.host(host).succeed(&["sh", "-c", LOOK])? + &self.units(host)?)
    }
}
