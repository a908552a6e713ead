//! `./x bench volumes`: PostgreSQL on a volume, while it is backed up and moved. All on one real cluster, which starts with the last release.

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
use harness::{interrupt, wait};
use serde_json::{Value, json};

use crate::broker::timing::spread;
use crate::report::Report;

const ROUNDS: usize = 5;
/// A larger database gets one round of what copies it whole, and no twin in a directory.
const SMALL_GIB: u64 = 2;
const WORKERS: [&str; 2] = ["w1", "w2"];
const STORAGE: &str = "/var/lib/gatehouse-storage";
const POINT: &str = "volume backup --directory backups";
/// Tables and indexes of one GiB.
const SCALE_PER_GIB: u64 = 68;
/// PostgreSQL shuts down cleanly. While the files exist, a client commits the time every 20 ms, and others run 200 transactions/s.
const START: &str = r#"[ -d /data/pg ] || initdb -kU postgres /data/pg; chmod 700 /data/pg
    postgres -D /data/pg -k /tmp -c jit=off -c max_wal_size=512MB & server=$!
    trap 'kill -INT $server; wait $server; exit' TERM
    printf 'insert into beats values (clock_timestamp());\n\\sleep 20 ms\n' >/tmp/beat
    keep() { while sleep 0.1; do [ ! -e /data/$1 ] || pgbench -n -T86400 $2 >/dev/null 2>&1; done; }
    keep beats '-f /tmp/beat' & keep load '-c4 -R200' & wait $server"#;

struct Bench<'a> {
    site: Site,
    person: Person,
    report: &'a Report,
    /// Of what copies the whole volume.
    rounds: usize,
}

/// One run of the provisioner.
struct Run {
    seconds: f64,
    /// Including restic and ssh.
    cpu_seconds: f64,
    log: String,
    /// The peak resident MiB of each kind of process.
    memory: BTreeMap<&'static str, u64>,
}

pub(crate) fn measure(report: &Report, gibibytes: u64) -> Result<()> {
    let bundle = Bundle::current()?;
    let mut site = Site::start("volumes", &["m1", "w1", "w2"], bundle.folder())?;
    for name in WORKERS {
        // On the same file system as kubelet's directories, without an overlay.
        let host = site.host_mut(name);
        host.shutdown()?;
        host.add_volume(STORAGE)?;
        host.boot()?;
    }
    let released = std::env::var_os("GATEHOUSE_LAST_RELEASE").context("run ./x bench volumes")?;
    site.use_release(released.as_ref())?;
    site.make_backup_key()?;
    site.write_cluster(&ClusterPlan::new(1, 2))?;
    site.apply()?;
    site.load_postgres(&WORKERS)?;
    let mut bench = Bench {
        person: site.person("acme-7", Release::Newer)?,
        site,
        report,
        rounds: if gibibytes <= SMALL_GIB { ROUNDS } else { 1 },
    };
    bench.install("db", true, gibibytes)?;
    let before = bench.first_backups("released")?;
    bench.upgrade(&bundle)?;
    let after = bench.first_backups("backups")?;
    bench.ratio(
        "seconds of a first backup: now, last release",
        &after,
        &before,
    );
    bench.writing(true, || bench.increments())?;
    bench.scattered_change(&after)?;
    bench.moves()?;
    if gibibytes <= SMALL_GIB {
        bench.install("plain", false, gibibytes)?;
        bench.pgbench()?;
    }
    Ok(())
}

impl Bench<'_> {
    /// Without a volume, the data is in a plain directory.
    fn install(&self, name: &str, has_volume: bool, gibibytes: u64) -> Result<()> {
        let mut set: Value = serde_json::from_str(&stateful(
            name,
            "postgres",
            &format!("{}Mi", gibibytes * 1075 + 1024),
        ))?;
        let pod = &mut set["spec"]["template"]["spec"];
        pod["containers"][0]["command"] = json!(["sh", "-c", START]);
        pod["terminationGracePeriodSeconds"] = 60.into();
        if !has_volume {
            pod["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
            set["spec"]["volumeClaimTemplates"] = json!([]);
        }
        self.person
            .kubectl_with(&["apply", "-f", "-"], &set.to_string())?;
        let pod = format!("{name}-0");
        self.person.in_pod(
            &pod,
            "psql -c 'create table if not exists beats (time timestamptz)'",
        )?;
        // The index comes before the rows, because sorting them would need room for temporary files.
        let script = format!(
            "pgbench -iq -Idtpg -s{}; psql -c checkpoint",
            gibibytes * SCALE_PER_GIB
        );
        self.slowly(&pod, &script)
    }

    /// Upgrades the cluster to this build, which converts the volume.
    fn upgrade(&mut self, bundle: &Bundle) -> Result<()> {
        self.site.program = None;
        bundle.folder().clone_into(&mut self.site.bundle);
        self.site.write_cluster(&ClusterPlan::new(1, 2))?;
        self.writing(true, || {
            let gap = self.longest_gap(|| self.run("apply --yes").map(drop))?;
            self.line(&format!("upgrade and conversion: longest stall {gap:.2} s"));
            Ok(())
        })?;
        let script = "du -sh /data | cut -f1; grep ' /data ' /proc/mounts";
        self.line(&format!(
            "the volume: {}",
            self.person.in_pod("db-0", script)?
        ));
        Ok(())
    }

    /// Each goes to a new repository in this directory, and the last one stays. Returns their seconds.
    fn first_backups(&self, directory: &str) -> Result<Vec<f64>> {
        let command = format!("backup create --recipients backup.pub --directory {directory}");
        let path = self.site.home.join(directory);
        let back_up = |_| {
            if path.exists() {
                harness::folder::remove(&path)?;
            }
            self.back_up(&format!("first backup in {directory}"), &command)
        };
        self.writing(true, || (0..self.rounds).map(back_up).collect())
    }

    /// Runs a script that may take longer than kubectl waits.
    fn slowly(&self, pod: &str, script: &str) -> Result<()> {
        self.person.in_pod(pod, &format!("rm -f /tmp/done; (set +e; (set -e; {script}) >/tmp/log 2>&1; echo $? >/tmp/done) >/dev/null 2>&1 &"))?;
        let status = wait::until(script, Duration::from_hours(1), || {
            thread::sleep(Duration::from_secs(2));
            self.person
                .kubectl(&["exec", pod, "--", "cat", "/tmp/done"])
                .ok()
        })?;
        ensure!(
            status.trim() == "0",
            "{script}: {}",
            self.person.in_pod(pod, "tail /tmp/log")?
        );
        Ok(())
    }

    fn writing<T>(&self, has_load: bool, action: impl FnOnce() -> Result<T>) -> Result<T> {
        self.person.in_pod(
            "db-0",
            if has_load {
                "touch /data/beats /data/load"
            } else {
                "touch /data/beats"
            },
        )?;
        let value = action()?;
        self.person
            .in_pod("db-0", "rm -f /data/beats /data/load; killall pgbench")?;
        Ok(value)
    }

    /// The longest time, in seconds, without a commit while `action` runs.
    fn longest_gap(&self, action: impl FnOnce() -> Result<()>) -> Result<f64> {
        const BEATS: &str = "psql -c 'delete from beats'; until psql -Atc 'select 1 from beats' | grep -q 1; do sleep 0.1; done";
        const GAP: &str = "last=$(psql -Atc 'select now()'); until psql -Atc \"select 1 from beats where time > '$last'\" | grep -q 1; do sleep 0.1; done
            psql -Atc 'select extract(epoch from max(gap)) from (select time - lag(time) over (order by time) gap from beats) gaps'";
        self.person.in_pod("db-0", BEATS)?;
        action()?;
        Ok(self.person.in_pod("db-0", GAP)?.parse()?)
    }

    /// Returns its seconds.
    fn back_up(&self, title: &str, command: &str) -> Result<f64> {
        let (mut summary, mut seconds) = (String::new(), 0.0);
        let gap = self.longest_gap(|| {
            let run = self.run(command)?;
            let links = run
                .log
                .lines()
                .filter(|it| it.ends_with(" added"))
                .filter_map(|it| it.split_once("default/data-db-0: "));
            let amounts = Vec::from_iter(links.map(|it| it.1)).join(", then ");
            ensure!(!amounts.is_empty(), "{}", run.log);
            seconds = run.seconds;
            summary = format!(
                "{amounts}; {seconds:.1} s, {:.1} s of CPU; MiB of memory: {:?}",
                run.cpu_seconds, run.memory
            );
            Ok(())
        })?;
        self.line(&format!("{title}: longest stall {gap:.2} s; {summary}"));
        Ok(seconds)
    }

    fn increments(&self) -> Result<()> {
        for _ in 0..ROUNDS {
            let gap = self.longest_gap(|| {
                thread::sleep(Duration::from_secs(5));
                Ok(())
            })?;
            self.back_up(
                &format!("increment (longest stall in the 5 s before: {gap:.2} s)"),
                POINT,
            )?;
        }
        Ok(())
    }

    /// The broker's work for a point shares the machine, so the directory's runs have a point of the idle volume too.
    fn pgbench(&self) -> Result<()> {
        // A move or an idle machine empties the page cache, and one side's dirty pages must not be written during the other's run.
        let settled = |is_ours: bool, measure: &dyn Fn(&'static str) -> Result<f64>| {
            let pod = if is_ours { "db-0" } else { "plain-0" };
            self.person
                .in_pod(pod, "cat /data/pg/base/*/* >/dev/null")?;
            let rate = measure(pod)?;
            self.person.in_pod(pod, "psql -c checkpoint")?;
            Ok(rate)
        };
        let rate = |pod: &str, clients: u32, seconds: u32| -> Result<f64> {
            let script =
                format!("pgbench -n -c{clients} -T{seconds} | awk '/^tps/ {{ print $3 }}'");
            Ok(self.person.in_pod(pod, &script)?.parse()?)
        };
        for clients in [1, 16] {
            let title = |when: &str| {
                format!("pgbench, {clients} clients, {when}, transactions/s: volume, directory")
            };
            self.compare(&title("between points"), ROUNDS, |is_ours| {
                settled(is_ours, &|pod| rate(pod, clients, 5))
            })?;
            self.compare(&title("with a point in 15 s"), ROUNDS, |is_ours| {
                self.run(POINT)?;
                settled(is_ours, &|pod| {
                    thread::scope(|scope| {
                        let during = scope.spawn(|| rate(pod, clients, 15));
                        thread::sleep(Duration::from_secs(5));
                        self.run(POINT)?;
                        during.join().expect("it does not panic")
                    })
                })
            })?;
        }
        Ok(())
    }

    fn moves(&self) -> Result<()> {
        let node = || {
            self.person
                .kubectl(&["get", "pod", "db-0", "-o=jsonpath={.spec.nodeName}"])
        };
        self.writing(true, || {
            self.compare(
                "seconds without a commit: move, restart",
                self.rounds,
                |is_ours| {
                    self.longest_gap(|| {
                        if !is_ours {
                            return self.person.kubectl(&["delete", "pod", "db-0"]).map(drop);
                        }
                        let (before, run) =
                            (node()?, self.run("volume move default/data-db-0 --yes")?);
                        self.line(&format!(
                            "  moved from {before} in {:.1} s; MiB of memory: {:?}",
                            run.seconds, run.memory
                        ));
                        Ok(())
                    })
                },
            )
        })
    }

    /// It ruins the large table until the pages are put back, so only the beats are written.
    fn scattered_change(&self, first_backups: &[f64]) -> Result<()> {
        let each_page = |command: &str| {
            let script = format!(
                "n=0; for file in $(find /data/pg/base -size +100000k | sort); do for page in $(seq 0 100 $(($(stat -c %s $file) / 8192 - 1))); do
                n=$((n + 1)); {command} of=$file bs=8k count=1 seek=$page conv=notrunc; done; done 2>/dev/null"
            );
            self.slowly("db-0", &script)
        };
        let set = |change: &str| {
            let script = format!(
                "psql -c 'alter system {change}' -c 'select pg_reload_conf()' -c checkpoint"
            );
            self.slowly("db-0", &script)
        };
        set("set autovacuum = off")?;
        self.writing(false, || {
            self.run(POINT)?;
            each_page("dd if=$file bs=8k count=1 skip=$page >/tmp/page$n; dd if=/dev/urandom")?;
            let seconds = self.back_up("every 100th page of 8 KiB changed", POINT)?;
            self.ratio(
                "seconds of that increment, of a first backup",
                &vec![seconds; first_backups.len()],
                first_backups,
            );
            each_page("dd if=/tmp/page$n")
        })?;
        set("reset autovacuum")
    }

    fn line(&self, text: &str) {
        self.report.line(text);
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
        self.ratio(title, &ours, &baseline);
        Ok(())
    }

    fn ratio(&self, title: &str, ours: &[f64], baseline: &[f64]) {
        let ratios = ours
            .iter()
            .zip(baseline)
            .map(|(ours, baseline)| ours / baseline);
        self.line(&format!(
            "{title}: {}, {}; ratio {}",
            spread(ours.to_vec()),
            spread(baseline.to_vec()),
            spread(ratios.collect())
        ));
    }

    /// Runs the provisioner, which must succeed.
    fn run(&self, command: &str) -> Result<Run> {
        let _ = fs::remove_file(self.site.home.join("bench.log"));
        let mut process = self
            .site
            .start_provisioner("bench", &Vec::from_iter(command.split(' ')))?;
        let (start, mut memory, mut cpu_seconds) = (Instant::now(), BTreeMap::new(), 0.0);
        let status = loop {
            // A process that has exited keeps its times until it is reaped.
            cpu_seconds = self::cpu_seconds(process.pid()).unwrap_or(cpu_seconds);
            if let Some(status) = process.ended() {
                break status;
            }
            interrupt::check()?;
            for (kind, peak) in fs::read_dir("/proc")?
                .flatten()
                .filter_map(|it| peak_memory(&it.path(), command))
            {
                memory
                    .entry(kind)
                    .and_modify(|it| *it = peak.max(*it))
                    .or_insert(peak);
            }
            thread::sleep(Duration::from_millis(300));
        };
        ensure!(status.success(), "{}", process.log());
        Ok(Run {
            seconds: start.elapsed().as_secs_f64(),
            cpu_seconds,
            log: process.log(),
            memory,
        })
    }
}

/// That of a process, and of the children that it has waited for.
fn cpu_seconds(pid: u32) -> Option<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let ticks = stat
        .rsplit_once(") ")?
        .1
        .split(' ')
        .skip(11)
        .take(4)
        .map(|it| it.parse::<f64>().ok());
    Some(ticks.sum::<Option<f64>>()? / 100.0)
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
