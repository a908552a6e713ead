//! `./x bench volumes`: a volume against a plain directory, a move against rsync, and what backups store. All on one real cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::cluster::bundle::Bundle;
use harness::cluster::parts::Release;
use harness::cluster::provisioned::objects::stateful;
use harness::cluster::provisioned::{ClusterPlan, Person, Site};
use harness::interrupt;
use harness::tool::Tool;
use serde_json::{Value, json};

use crate::broker::timing::spread;
use crate::report::Report;

const ROUNDS: usize = 5;
const WORKERS: [&str; 2] = ["w1", "w2"];
const STORAGE: &str = "/var/lib/gatehouse-storage";

struct Bench<'a> {
    site: Site,
    person: Person,
    report: &'a Report,
}

/// One run of the provisioner.
struct Run {
    /// When it printed each of the awaited texts, in seconds.
    times: Vec<f64>,
    /// The peak resident MiB of each kind of process.
    memory: BTreeMap<&'static str, u64>,
}

pub(crate) fn measure(report: &Report) -> Result<()> {
    let bundle = Bundle::current()?;
    let mut site = Site::start("volumes", &["m1", "w1", "w2"], bundle.folder())?;
    for name in WORKERS {
        // On the same file system as kubelet's directories, without an overlay.
        let host = site.host_mut(name);
        host.shutdown()?;
        host.add_volume(STORAGE)?;
        host.boot()?;
    }
    site.make_backup_key()?;
    site.write_cluster(&ClusterPlan::new(1, 2))?;
    site.apply()?;
    site.load_postgres(&WORKERS)?;
    site.load_shop(&WORKERS)?;
    let bench = Bench {
        person: site.person("acme-7", Release::Newer)?,
        site,
        report,
    };
    bench.pgbench()?;
    bench.install_rsync()?;
    bench.apply(&stateful("files", "web", "3Gi"))?;
    for mebibytes in [200, 2048] {
        bench.person.in_pod(
            "files-0",
            &format!("dd if=/dev/urandom of=/data/file bs=1M count={mebibytes} conv=fsync"),
        )?;
        bench.backups(mebibytes)?;
        bench.moves(mebibytes, if mebibytes == 200 { 1 } else { ROUNDS })?;
    }
    Ok(())
}

impl Bench<'_> {
    fn pgbench(&self) -> Result<()> {
        let mut plain: Value = serde_json::from_str(&stateful("plain", "postgres", "1Gi"))?;
        plain["spec"]["volumeClaimTemplates"] = json!([]);
        plain["spec"]["template"]["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
        self.apply(&plain.to_string())?;
        self.apply(&stateful("volume", "postgres", "2Gi"))?;
        for pod in ["plain-0", "volume-0"] {
            self.person
                .in_pod(pod, "pgbench -iq -s20; psql -c checkpoint")?;
        }
        for clients in [1, 16] {
            self.compare(
                &format!("pgbench, {clients} clients, transactions/s: volume, directory"),
                ROUNDS,
                |is_ours| {
                    let script =
                        format!("pgbench -n -c{clients} -T5 | awk '/^tps/ {{ print $3 }}'");
                    Ok(self
                        .person
                        .in_pod(if is_ours { "volume-0" } else { "plain-0" }, &script)?
                        .parse()?)
                },
            )?;
        }
        self.person
            .kubectl(&["delete", "statefulsets,pvc", "--all"])
            .map(drop)
    }

    fn backups(&self, mebibytes: u64) -> Result<()> {
        let overwrite = "dd if=/dev/urandom of=/data/file bs=8k conv=notrunc 2>/dev/null";
        let pages = mebibytes * 128 / 100;
        let changes = [
            ("all", ":".to_owned()),
            (
                "1% in one place",
                format!("{overwrite} seek=1000 count={pages}"),
            ),
            (
                "1% as every 100th page",
                format!(
                    "for n in $(seq 0 {}); do {overwrite} seek=${{n}}00 count=1; done",
                    pages - 1
                ),
            ),
        ];
        let mut before = 0.0;
        for (name, change) in changes {
            self.person
                .in_pod("files-0", &format!("{change}; sync /data/file"))?;
            let run = self.run(
                "backup create --recipients backup.pub --directory backups",
                &["backing up", "keys at revision"],
            )?;
            let size = Tool::new("sh")
                .args(["-c", "du -sk backups/acme-7.volumes | cut -f1"])
                .folder(&self.site.home)
                .succeed()?;
            let size = size.trim().parse::<f64>()? / 1024.0;
            self.report.line(&format!(
                "backup of {mebibytes} MiB, {name} changed: {:.1} MiB stored; writes resumed after {:.1} s, done after {:.1} s; MiB of memory: {:?}",
                size - before, run.times[0], run.times[1], run.memory
            ));
            before = size;
        }
        Ok(fs::remove_dir_all(self.site.home.join("backups"))?)
    }

    fn moves(&self, mebibytes: u64, rounds: usize) -> Result<()> {
        self.compare(
            &format!("copy of {mebibytes} MiB, seconds: move, rsync"),
            rounds,
            |is_ours| {
                // Neither side finds the file in the page cache.
                self.person.in_pod("files-0", "sync")?;
                let from = self.person.kubectl(&[
                    "get",
                    "pod",
                    "files-0",
                    "-o=jsonpath={.spec.nodeName}",
                ])?;
                self.shell(
                    &from,
                    &format!("dd if=$(echo {STORAGE}/mounts/*/data/file) iflag=nocache count=0"),
                )?;
                if !is_ours {
                    return self.rsync(&from, WORKERS[usize::from(from == WORKERS[0])]);
                }
                self.site.remove_hosts(&[&from])?;
                // It is stopped before the worker leaves, so that the next round can move the volume back.
                let run = self.run(
                    "apply --yes",
                    &[
                        "copying",
                        "verified the copy",
                        "check that no volume is left  ",
                    ],
                )?;
                self.report.line(&format!(
                    "  moved {:.1} s after `apply` started; MiB of memory: {:?}",
                    run.times[2], run.memory
                ));
                self.site.write_cluster(&ClusterPlan::new(1, 2))?;
                self.site.apply()?;
                Ok(run.times[1] - run.times[0])
            },
        )
    }

    fn install_rsync(&self) -> Result<()> {
        for (index, name) in WORKERS.into_iter().enumerate() {
            for file in ["/usr/bin/rsync", "/usr/lib/x86_64-linux-gnu/libpopt.so.0"] {
                self.site.host(name).copy_in(Path::new(file), file, 0o755)?;
            }
            let key = self.shell(name, "ssh-keygen -qt ed25519 -N '' -f /root/.ssh/id_ed25519; cat /root/.ssh/id_ed25519.pub")?;
            self.shell(
                WORKERS[1 - index],
                &format!("echo '{key}' >>/root/.ssh/authorized_keys"),
            )?;
        }
        Ok(())
    }

    /// Directly between the workers, with the provisioner's cipher.
    fn rsync(&self, from: &str, to: &str) -> Result<f64> {
        let (address, start) = (self.site.host(to).host().v4, Instant::now());
        let ssh = "ssh -oStrictHostKeyChecking=accept-new -caes256-gcm@openssh.com";
        self.shell(
            from,
            &format!(
                "rsync -aW --fsync -e '{ssh}' {STORAGE}/mounts/*/data/ {address}:{STORAGE}/rsync"
            ),
        )?;
        let seconds = start.elapsed().as_secs_f64();
        self.shell(to, &format!("rm -r {STORAGE}/rsync"))
            .map(|_| seconds)
    }

    /// The sides take turns at going first.
    fn compare(
        &self,
        title: &str,
        rounds: usize,
        mut measure: impl FnMut(bool) -> Result<f64>,
    ) -> Result<()> {
        let (mut ours, mut baseline) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            for is_ours in [round % 2 == 0, round % 2 == 1] {
                if is_ours { &mut ours } else { &mut baseline }.push(measure(is_ours)?);
            }
        }
        let ratios = ours
            .iter()
            .zip(&baseline)
            .map(|(ours, baseline)| ours / baseline)
            .collect();
        self.report.line(&format!(
            "{title}: {}, {}; ratio {}",
            spread(ours),
            spread(baseline),
            spread(ratios)
        ));
        Ok(())
    }

    /// Runs the provisioner until it has printed these texts in this order.
    fn run(&self, command: &str, texts: &[&str]) -> Result<Run> {
        let _ = fs::remove_file(self.site.home.join("bench.log"));
        let (mut process, start) = (
            self.site
                .start_provisioner("bench", &Vec::from_iter(command.split(' ')))?,
            Instant::now(),
        );
        let (mut run, mut offset, mut sampled) = (
            Run {
                times: Vec::new(),
                memory: BTreeMap::new(),
            },
            0,
            start,
        );
        while let Some(text) = texts.get(run.times.len()) {
            let (has_ended, log) = (process.ended().is_some(), process.log());
            if let Some(found) = log[offset..].find(text) {
                offset += found;
                run.times.push(start.elapsed().as_secs_f64());
                continue;
            }
            ensure!(!has_ended, "{log}");
            interrupt::check()?;
            if sampled.elapsed() > Duration::from_millis(300) {
                sampled = Instant::now();
                for (kind, peak) in fs::read_dir("/proc")?
                    .flatten()
                    .filter_map(|it| peak_memory(&it.path(), command))
                {
                    run.memory
                        .entry(kind)
                        .and_modify(|it| *it = peak.max(*it))
                        .or_insert(peak);
                }
            }
            thread::sleep(Duration::from_millis(20));
        }
        process.crash();
        Ok(run)
    }

    fn apply(&self, object: &str) -> Result<()> {
        self.person
            .kubectl_with(&["apply", "-f", "-"], object)
            .map(drop)
    }

    fn shell(&self, host: &str, script: &str) -> Result<String> {
        self.site
            .host(host)
            .succeed(&["sh", "-ec", script])
            .with_context(|| host.to_owned())
    }
}

fn peak_memory(process: &Path, command: &str) -> Option<(&'static str, u64)> {
    let line = fs::read_to_string(process.join("cmdline"))
        .ok()?
        .replace('\0', " ");
    let kinds = [
        ("provisioner", command),
        ("restic", " --stdin-filename "),
        ("agent", " storage {"),
        ("controller", " storage-controller "),
    ];
    let kind = kinds.into_iter().find(|it| line.contains(it.1))?.0;
    let status = fs::read_to_string(process.join("status")).ok()?;
    Some((
        kind,
        status
            .split_once("VmHWM:")?
            .1
            .split_whitespace()
            .next()?
            .parse::<u64>()
            .ok()?
            >> 10,
    ))
}
