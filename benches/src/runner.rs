//! The run: who is loaded when, and what is written at the end.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use harness::bench::machine::Machine;
use harness::bench::publication;
use harness::bench::results;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::RouterBench;
use crate::backend::{self, Tls};
use crate::built::{Built, build};
use crate::contender::{Contender, Place, Setup, Standing, first_line};
use crate::firewall;
use crate::load::Target;
use crate::load::exchange::{Choice, Connection, Version, client};
use crate::neighbour::{self, Scenario, noise, steady};
use crate::network::{Host, Network};
use crate::process::{Cores, Process};
use crate::quiet::Quiet;
use crate::record::{Discarded, Participant, Record, Settings, Window};
use crate::report;
use crate::row::{RESTART_ROUNDS, Row, Unit};
use crate::site::Site;
use crate::tenants::Credentials;
use crate::window;

/// Times a window is tried before the contender goes without it.
const ATTEMPTS: u32 = 3;
/// Descriptors that the row `idle` needs besides its connections.
const SPARE_FILES: u64 = 200;

/// Runs the bench and writes or prints its results.
pub(crate) fn run(bench: RouterBench) -> Result<()> {
    let everything =
        bench.rows.is_empty() && bench.contender.is_empty() && bench.baseline.is_none();
    let rows = chosen(&bench.rows, &Row::ALL);
    let mut contenders = chosen(&bench.contender, Contender::value_variants());
    contenders.extend(bench.baseline.as_ref().map(|_| Contender::Baseline));
    let built = build(&bench, &contenders)?;
    raise_file_limit(
        u64::from(bench.idle_connections.max(window::ACTIVE_CONNECTIONS)) + SPARE_FILES,
    )?;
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
    let network = Network::new()?;
    let start = || Rig::start(settings, machine, built, cores, &network, &contenders);
    let mut rig = network.near.run(start)?;
    for row in rows {
        let mut contenders = contenders.clone();
        contenders.retain(|it| it.takes_part_in(row));
        let (client_host, backend_host) = match row {
            Row::Page => (&network.slow, &network.near),
            Row::Distant => (&network.near, &network.distant),
            _ => (&network.near, &network.near),
        };
        let backend = rig.backend(row.setup(), backend_host)?;
        client_host.run(|| match row {
            Row::Idle | Row::Active | Row::Memory | Row::MtlsMemory => {
                rig.restart_each(row, &contenders, &backend)
            }
            Row::NoisyNeighbour => rig.disturb(&contenders, &backend),
            row => rig.load(row, &contenders, &backend),
        })?;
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

/// A backend that is up.
struct Backend {
    process: Process,
    address: SocketAddr,
}

/// What all rows share. Each row starts its own processes: one left running would share its binary's
/// pages with the contender of a memory row, and so lower its proportional set size.
struct Rig<'a> {
    network: &'a Network,
    /// Contenders started so far, to name their directories.
    started: u32,
    site: Site,
    credentials: Credentials,
    built: Built,
    cores: Cores,
    record: Record,
    /// Set by SIGINT and SIGTERM: what runs is ended in order and nothing is left behind.
    interrupted: Arc<AtomicBool>,
}

impl<'a> Rig<'a> {
    fn start(
        settings: Settings,
        machine: Machine,
        built: Built,
        cores: Cores,
        network: &'a Network,
        contenders: &[Contender],
    ) -> Result<Self> {
        let site = Site::new()?;
        let record = Record {
            machine,
            settings,
            client: first_line("h2load", &["--version"]),
            contenders: Vec::new(),
            configurations: BTreeMap::new(),
            windows: Vec::new(),
            system_calls: Vec::new(),
            neighbour: neighbour::Results::default(),
            discarded: Vec::new(),
        };
        let mut rig = Rig {
            credentials: Credentials::issue(&site).context("client certificates")?,
            network,
            started: 0,
            site,
            built,
            cores,
            record,
            interrupted: interruption()?,
        };
        let backend = rig.backend(Setup::Proxy, &network.near)?;
        for contender in contenders {
            let standing = rig.raise(*contender, Row::H1, Setup::Proxy, &backend)?;
            rig.record.contenders.push(Participant {
                contender: *contender,
                version: contender.version(&rig.built)?,
                forwarded: forwarded(&standing.target)
                    .with_context(|| format!("request through {}", contender.name()))?,
                tls: choices(&standing.target)
                    .with_context(|| format!("handshake with {}", contender.name()))?,
            });
            let host = network.host(*contender);
            firewall::verify(&host.namespace, host.address)
                .with_context(|| format!("firewall of {}", contender.name()))?;
        }
        Ok(rig)
    }

    /// Starts the backend that contenders with this setup expect.
    fn backend(&mut self, setup: Setup, host: &Host) -> Result<Backend> {
        let address = host.run(|| self.site.address_on(host.address))?;
        let site = &self.site;
        let clients = setup.is_mutual_tls().then_some(&self.credentials);
        let tls =
            (clients.is_some() || setup == Setup::Passthrough).then_some(Tls { site, clients });
        let process =
            host.run(|| backend::start(address, tls, &site.home("backend")?, self.cores))?;
        Ok(Backend { process, address })
    }

    /// Starts a contender, waits for its listeners and records its configuration.
    fn raise(
        &mut self,
        contender: Contender,
        row: Row,
        setup: Setup,
        backend: &Backend,
    ) -> Result<Standing> {
        let [http, https] = self.network.listeners(contender);
        self.started += 1;
        let home = self
            .site
            .home(&format!("{}-{}", contender.name(), self.started))?;
        let place = Place {
            access_log: (setup == Setup::ManyTenants).then(|| home.join("access.log")),
            credentials: setup.is_mutual_tls().then(|| self.credentials.clone()),
            home,
            http,
            https,
            backend: backend.address,
            setup,
            certificate: self.site.certificate.clone(),
            key: self.site.key.clone(),
        };
        let launch = contender.command(&place, &self.built)?;
        let (name, core) = (contender.name(), self.cores.contender);
        let host = self.network.host(contender);
        let mut process = host.run(|| Process::start(name, &launch.command, core, &place.home))?;
        if setup != Setup::Passthrough {
            process.wait_for(place.http)?;
        }
        process.wait_for(place.https)?;
        let authority = self.site.authority.clone();
        let target = Target {
            http: place.http,
            https: place.https,
            authority,
        };
        let configurations = self.record.configurations.entry(row).or_default();
        configurations.insert(contender, launch.configuration);
        Ok(Standing {
            contender,
            process,
            target,
            access_log: place.access_log,
        })
    }

    /// One row of load: a warm-up each, rounds over all contenders, then a count of their system calls.
    fn load(&mut self, row: Row, contenders: &[Contender], backend: &Backend) -> Result<()> {
        let all = contenders
            .iter()
            .map(|it| self.raise(*it, row, row.setup(), backend));
        let mut all = all.collect::<Result<Vec<_>>>()?;
        let rounds = self.record.settings.rounds;
        let requests = row.requests(self.record.settings.seconds);
        let _quiet = match row {
            Row::Latency | Row::BusyLatency => Some(self.quiet(&all, backend)?),
            _ => None,
        };
        for standing in &all {
            // A failure here shows up again, and is recorded, in the first round.
            let _ = window::take(row, 0, requests / 2, standing);
        }
        for round in 0..rounds {
            progress(row, round, rounds);
            for turn in rotated(all.len(), round) {
                // A contender that dies makes no comparison; it makes a bug report.
                all[turn].process.check()?;
                let standing = &all[turn];
                let measure = || window::take(row, round, requests, standing);
                check(&self.interrupted)?;
                let window = attempt(&mut self.record, row, round, standing.contender, measure);
                self.record.windows.extend(window);
            }
        }
        if row.unit() == Unit::CpuPerRequest {
            for standing in &all {
                let count = || window::count_calls(row, rounds, requests, standing);
                let window = attempt(&mut self.record, row, rounds, standing.contender, count);
                self.record.system_calls.extend(window);
            }
        }
        check(&self.interrupted)
    }

    fn quiet(&self, all: &[Standing], backend: &Backend) -> Result<Quiet> {
        let mut pids = backend.process.pids()?;
        for standing in all {
            pids.extend(standing.process.pids()?);
        }
        Quiet::begin(pids, self.cores, &self.site.home("quiet")?)
    }

    /// A row of memory: a new process for each window, so that nothing kept from other rows hides a cost.
    fn restart_each(
        &mut self,
        row: Row,
        contenders: &[Contender],
        backend: &Backend,
    ) -> Result<()> {
        let count = match row {
            Row::Idle => self.record.settings.idle_connections,
            _ => row.requests(self.record.settings.seconds),
        };
        let rounds = self.record.settings.rounds.min(RESTART_ROUNDS);
        for round in 0..rounds {
            progress(row, round, rounds);
            for turn in rotated(contenders.len(), round) {
                let contender = contenders[turn];
                check(&self.interrupted)?;
                let standing = self.raise(contender, row, row.setup(), backend)?;
                let measure = || window::take(row, round, count, &standing);
                let window = attempt(&mut self.record, row, round, contender, measure);
                self.record.windows.extend(window);
            }
        }
        Ok(())
    }

    /// The row `noisy-neighbour`: each window has a new contender, with two tenants.
    fn disturb(&mut self, contenders: &[Contender], backend: &Backend) -> Result<()> {
        let rounds = self.record.settings.rounds.min(RESTART_ROUNDS);
        let requests = Row::NoisyNeighbour.requests(self.record.settings.seconds);
        let _quiet = self.quiet(&[], backend)?;
        for round in 0..rounds {
            progress(Row::NoisyNeighbour, round, rounds);
            for scenario in Scenario::ALL {
                for turn in rotated(contenders.len(), round) {
                    check(&self.interrupted)?;
                    let contender = contenders[turn];
                    let noisy = self.site.address_on(self.network.near.address)?;
                    let name = format!("{}-{scenario:?}-{round}", contender.name());
                    let mut standing = self.raise(
                        contender,
                        Row::NoisyNeighbour,
                        Setup::TwoTenants(noisy),
                        backend,
                    )?;
                    let (target, home) =
                        (&standing.target, self.site.home(&format!("{name}-noise"))?);
                    let measure = || steady::run(requests, steady::RATE, target);
                    let latencies =
                        noise::during(scenario, noisy, target, &home, self.cores, measure)
                            .context(name)?;
                    standing.process.check()?;
                    self.record.neighbour.windows.push(neighbour::Window {
                        scenario,
                        round,
                        contender,
                        requests,
                        errors: latencies.errors(),
                        p99_us: latencies.typical_p99(),
                        whole_p99_us: latencies.p99(),
                    });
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
) -> Option<Window> {
    for _ in 0..ATTEMPTS {
        match measure() {
            Ok(window) => return Some(window),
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
    None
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
