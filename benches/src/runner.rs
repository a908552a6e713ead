//! The run: who is loaded when, and what is written at the end.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::RouterBench;
use crate::backend;
use crate::built::{Built, build};
use crate::contender::{Contender, Place, Setup, Standing, first_line};
use crate::load::Target;
use crate::load::exchange::{Choice, Connection, Version, client};
use crate::machine::Machine;
use crate::neighbour::{self, Scenario, noise, steady};
use crate::process::{Cores, Process};
use crate::publication;
use crate::quiet::Quiet;
use crate::record::{Discarded, Participant, Record, Settings, Window};
use crate::report;
use crate::results;
use crate::row::Row;
use crate::site::Site;
use crate::window;

/// Times a window is tried before the contender goes without it.
const ATTEMPTS: u32 = 3;
/// Descriptors that the row `idle` needs besides its connections.
const SPARE_FILES: u64 = 200;

/// Runs the bench and writes or prints its results.
pub(crate) fn run(bench: RouterBench) -> Result<()> {
    let everything = bench.rows.is_empty() && bench.contender.is_empty();
    let rows = chosen(&bench.rows, &Row::ALL);
    let contenders = chosen(&bench.contender, &Contender::ALL);
    let built = build(&bench, &contenders)?;
    raise_file_limit(u64::from(bench.idle_connections) + SPARE_FILES)?;
    let is_published = everything && bench.out.is_none();
    let machine = publication::machine(bench.rounds, is_published, bench.anyway)?;
    let cores = Cores::claim()?;
    let settings = Settings {
        rounds: bench.rounds,
        seconds: bench.seconds,
        idle_connections: bench.idle_connections,
        rig_core: cores.rig,
        contender_core: cores.contender,
    };
    let mut rig = Rig::start(settings, machine, built, cores, &contenders)?;
    for row in rows {
        match row {
            Row::Idle | Row::Memory => rig.restart_each(row, &contenders)?,
            Row::Passthrough => rig.pass_through(&contenders)?,
            Row::NoisyNeighbour => rig.disturb(&contenders)?,
            row => {
                let mut standing = std::mem::take(&mut rig.standing);
                rig.load(row, &mut standing)?;
                rig.standing = standing;
            }
        }
    }
    let record = rig.record;
    show(&report::tables(&record))?;
    if everything || bench.out.is_some() {
        let (out, page) = (bench.out.as_deref(), report::document(&record));
        show(&results::write("router", out, &page, &record)?)?;
    }
    ensure!(
        !record.windows.is_empty() || !record.neighbour.windows.is_empty(),
        "nothing was measured"
    );
    Ok(())
}

/// Everything that runs.
struct Rig {
    // Fields are dropped in this order: contenders, their backend, the folder they use.
    standing: Vec<Standing>,
    backend_process: Process,
    site: Site,
    backend: SocketAddr,
    built: Built,
    cores: Cores,
    record: Record,
    /// Set by SIGINT and SIGTERM: what runs is ended in order and nothing is left behind.
    interrupted: Arc<AtomicBool>,
}

impl Rig {
    fn start(
        settings: Settings,
        machine: Machine,
        built: Built,
        cores: Cores,
        contenders: &[Contender],
    ) -> Result<Self> {
        let mut site = Site::new()?;
        let address = site.address()?;
        let process = backend::start(address, None, &site.home("backend")?, cores)?;
        let record = Record {
            machine,
            settings,
            client: first_line("h2load", &["--version"]),
            contenders: Vec::new(),
            windows: Vec::new(),
            neighbour: neighbour::Results::default(),
            discarded: Vec::new(),
        };
        let mut rig = Rig {
            standing: Vec::new(),
            backend_process: process,
            site,
            backend: address,
            built,
            cores,
            record,
            interrupted: interruption()?,
        };
        for contender in contenders {
            let standing = rig.raise(*contender, contender.name(), Setup::Proxy)?;
            rig.record.contenders.push(Participant {
                contender: *contender,
                version: contender.version(&rig.built)?,
                configuration: standing.configuration.clone(),
                forwarded: forwarded(&standing.target)
                    .with_context(|| format!("request through {}", contender.name()))?,
                tls: choices(&standing.target)
                    .with_context(|| format!("handshake with {}", contender.name()))?,
            });
            rig.standing.push(standing);
        }
        Ok(rig)
    }

    /// Starts a contender and waits for its listeners.
    fn raise(&mut self, contender: Contender, home: &str, setup: Setup) -> Result<Standing> {
        let place = Place {
            home: self.site.home(home)?,
            http: self.site.address()?,
            https: self.site.address()?,
            backend: self.backend,
            setup,
            certificate: self.site.certificate.clone(),
            key: self.site.key.clone(),
        };
        let launch = contender.command(&place, &self.built)?;
        let (name, core) = (contender.name(), self.cores.contender);
        let mut process = Process::start(name, &launch.command, core, &place.home)?;
        if !matches!(setup, Setup::Passthrough(_)) {
            process.wait_for(place.http)?;
        }
        process.wait_for(place.https)?;
        let authority = self.site.authority.clone();
        let target = Target {
            http: place.http,
            https: place.https,
            authority,
        };
        Ok(Standing {
            contender,
            process,
            target,
            configuration: launch.configuration,
        })
    }

    /// One row of load: a warm-up each, then rounds over all contenders.
    fn load(&mut self, row: Row, all: &mut [Standing]) -> Result<()> {
        let requests = row.requests(self.record.settings.seconds);
        let _quiet = match row {
            Row::Latency => Some(self.quiet(all)?),
            _ => None,
        };
        for standing in &*all {
            // A failure here shows up again, and is recorded, in the first round.
            let _ = window::take(row, 0, requests / 4, standing);
        }
        for round in 0..self.record.settings.rounds {
            progress(row, round, self.record.settings.rounds);
            for turn in rotated(all.len(), round) {
                // A contender that dies makes no comparison; it makes a bug report.
                all[turn].process.check()?;
                let standing = &all[turn];
                let measure = || window::take(row, round, requests, standing);
                check(&self.interrupted)?;
                attempt(&mut self.record, row, round, standing.contender, measure);
            }
        }
        Ok(())
    }

    fn quiet(&self, all: &[Standing]) -> Result<Quiet> {
        let mut pids = self.backend_process.pids()?;
        for standing in all {
            pids.extend(standing.process.pids()?);
        }
        Quiet::begin(pids, self.cores, &self.site.home("quiet")?)
    }

    /// The row `passthrough`, with contenders and a TLS backend of its own.
    fn pass_through(&mut self, contenders: &[Contender]) -> Result<()> {
        let (address, home) = (self.site.address()?, self.site.home("tls-backend")?);
        let _backend = backend::start(address, Some(&self.site), &home, self.cores)?;
        let mut all = Vec::new();
        for contender in contenders.iter().filter(|it| **it != Contender::Pingora) {
            let home = format!("{}-passthrough", contender.name());
            all.push(self.raise(*contender, &home, Setup::Passthrough(address))?);
        }
        self.load(Row::Passthrough, &mut all)
    }

    /// A row of memory: a new process for each window, so that nothing kept from other rows hides a cost.
    fn restart_each(&mut self, row: Row, contenders: &[Contender]) -> Result<()> {
        let count = match row {
            Row::Idle => self.record.settings.idle_connections,
            _ => row.requests(self.record.settings.seconds),
        };
        for round in 0..self.record.settings.rounds {
            progress(row, round, self.record.settings.rounds);
            for turn in rotated(contenders.len(), round) {
                let contender = contenders[turn];
                let home = format!("{}-{}-{round}", contender.name(), row.name());
                check(&self.interrupted)?;
                let standing = self.raise(contender, &home, Setup::Proxy)?;
                let measure = || window::take(row, round, count, &standing);
                attempt(&mut self.record, row, round, contender, measure);
            }
        }
        Ok(())
    }

    /// The row `noisy-neighbour`: each window has a new contender, with two tenants.
    fn disturb(&mut self, contenders: &[Contender]) -> Result<()> {
        let Settings {
            rounds, seconds, ..
        } = self.record.settings;
        let requests = Row::NoisyNeighbour.requests(seconds);
        let mut contenders = contenders.to_vec();
        contenders.retain(|it| *it != Contender::Pingora);
        let _quiet = self.quiet(&[])?;
        for round in 0..rounds {
            progress(Row::NoisyNeighbour, round, rounds);
            for scenario in Scenario::ALL {
                for turn in rotated(contenders.len(), round) {
                    check(&self.interrupted)?;
                    let (contender, backend) = (contenders[turn], self.site.address()?);
                    let name = format!("{}-{scenario:?}-{round}", contender.name());
                    let mut standing = self.raise(contender, &name, Setup::TwoTenants(backend))?;
                    let (target, home) =
                        (&standing.target, self.site.home(&format!("{name}-noise"))?);
                    let measure = || steady::run(requests, steady::RATE, target);
                    let latencies =
                        noise::during(scenario, backend, target, &home, self.cores, measure)
                            .context(name)?;
                    standing.process.check()?;
                    let results = &mut self.record.neighbour;
                    results.windows.push(neighbour::Window {
                        scenario,
                        round,
                        contender,
                        requests,
                        errors: latencies.errors(),
                        p99_us: latencies.typical_p99(),
                        whole_p99_us: latencies.p99(),
                    });
                    if (round, scenario) == (0, Scenario::Alone) {
                        results
                            .configurations
                            .push((contender, standing.configuration));
                    }
                }
            }
        }
        Ok(())
    }
}

fn interruption() -> Result<Arc<AtomicBool>> {
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&flag)).context("signal handler")?;
    }
    Ok(flag)
}

fn check(interrupted: &AtomicBool) -> Result<()> {
    ensure!(
        !interrupted.load(Ordering::Relaxed),
        "interrupted; nothing is written"
    );
    Ok(())
}

/// Measures until it works, and records what did not.
fn attempt(
    record: &mut Record,
    row: Row,
    round: u32,
    contender: Contender,
    measure: impl Fn() -> Result<Window>,
) {
    for _ in 0..ATTEMPTS {
        match measure() {
            Ok(window) => {
                record.windows.push(window);
                return;
            }
            Err(error) => {
                let reason = format!("{error:#}");
                eprintln!("{}, {}: {reason}", row.name(), contender.name());
                record.discarded.push(Discarded {
                    row,
                    round,
                    contender,
                    reason,
                });
            }
        }
    }
}

/// That a contender does the same header work as its peers: every field reaches the backend.
fn forwarded(target: &Target) -> Result<Vec<String>> {
    let config = client(Version::Tls13, &target.authority)?;
    let (connection, body) = Connection::fetch(target.https, &config, backend::FORWARDED)?;
    connection.close();
    let body = String::from_utf8(body).context("answer is not text")?;
    let fields: Vec<String> = body.lines().map(|line| line.trim().to_owned()).collect();
    for field in &fields {
        ensure!(!field.ends_with(':'), "{field} not set");
    }
    Ok(fields)
}

fn choices(target: &Target) -> Result<Vec<Choice>> {
    let choice = |version| {
        let config = client(version, &target.authority)?;
        let connection = Connection::exchange(target.https, &config)?;
        let choice = connection.choice();
        connection.close();
        choice
    };
    [Version::Tls13, Version::Tls12]
        .into_iter()
        .map(choice)
        .collect()
}

fn chosen<T: Copy + PartialEq>(asked: &[T], all: &[T]) -> Vec<T> {
    all.iter()
        .filter(|one| asked.is_empty() || asked.contains(one))
        .copied()
        .collect()
}

/// The order of a round: everybody once, somebody else first each time.
fn rotated(count: usize, round: u32) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| (turn + round as usize) % count)
}

fn raise_file_limit(wanted: u64) -> Result<()> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).context("getrlimit")?;
    if hard < wanted {
        bail!("{wanted} open files are needed, {hard} are allowed: lower --idle-connections");
    }
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard).context("setrlimit")?;
    }
    Ok(())
}

fn show(text: &str) -> Result<()> {
    io::stdout()
        .write_all(text.as_bytes())
        .context("standard output")
}

fn progress(row: Row, round: u32, rounds: u32) {
    eprintln!("{}: round {} of {rounds}", row.name(), round + 1);
}
