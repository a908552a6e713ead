//! From what the files say to what is in force.
//!
//! [`read`] takes from the disk whatever has to be taken from it, [`merge`] brings it into the table
//! of routes. Between the two nothing waits for a disk, so that the registry's changes, which go into
//! the same table, are not held up by a load.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use certificates::CertificateError;
use config::document::{MAX_BYTES, Position};
use config::error::InvalidValue;
use config::limits::TrafficLimits;
use config::route::RouteFile;
use config::router::{EtcdStore, RegistryConfig, RegistryStore, RouterConfig};
use config::{ConfigError, ConfigErrors};
use daemon::files::read_bounded;
use daemon::timestamp::{date, from_unix_seconds};

use super::files::FileRules;
use super::intern::Interner;
use super::last_good::{LastGood, Unit, Units, digest_of, pair_unit, routes_unit};
use super::load::{self, LoadedConfig, LoadedRoutes, RouteWarning};
use super::names;
use super::resolver::Addresses;
use super::standing::{self, Authorities, Before, Candidate, Ended, Made};
use super::uncovered;
use crate::observe::metrics::SnapshotSize;
use crate::route::snapshot::Snapshot;
use crate::route::{RouteTable, RouteTarget};
use crate::settings::ReloadableSettings;
use crate::settings::error_pages::ErrorPages;
use crate::tls::{
    AcmeNames, Cache, CertificateStore, FIRST_CERTIFICATE, First, SharedTickets, TlsPolicy,
    help_for,
};

/// How long before it expires a certificate is worth a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);

/// A snapshot of files alone, and what somebody should look at.
pub struct Built {
    /// The snapshot.
    pub snapshot: Arc<Snapshot>,
    /// The settings it came from.
    pub router: RouterConfig,
    /// One line each: certificates that expire, upstreams without a route.
    pub warnings: Vec<String>,
    /// Pairs of certificates and route files that are not in it as they are.
    pub refused: Vec<Refused>,
    pub(super) files: FileRules,
    pub(super) interner: Interner,
    pub(super) units: Units,
    pub(super) folders: Vec<PathBuf>,
    pub(super) findings: Findings,
}

/// A pair of certificates or a route file that is not taken as it is. It concerns no other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The file, or the one of a pair that is to blame.
    pub file: PathBuf,
    /// Everything that is wrong.
    pub errors: ConfigErrors,
    /// Whether what was last good of it stays in force; nothing of it is otherwise.
    pub stays: bool,
    /// A pair whose only fault is a name that another pair holds: it serves its other names.
    pub partly: bool,
}

impl Refused {
    /// What is served in its place, as the subject or object of a sentence.
    pub fn served(&self) -> &'static str {
        match (self.partly, self.stays) {
            (true, _) => "only its non-conflicting names",
            (false, true) => "its last good version",
            (false, false) => "nothing from it",
        }
    }

    /// The errors of all of them; `None` if there are none.
    pub fn all_errors(refused: &[Self]) -> Option<ConfigErrors> {
        let errors = refused.iter().flat_map(|it| it.errors.errors());
        ConfigErrors::from_errors(errors.cloned().collect())
    }
}

/// What somebody should look at after a load, by what it is about.
#[derive(Clone, Default)]
pub(super) struct Findings {
    pub(super) general_warnings: Vec<String>,
    pub(super) route_warnings: Vec<RouteWarning>,
    pub(super) refused_pairs: Vec<Refused>,
    pub(super) refused_routes: Vec<Refused>,
}

impl Findings {
    pub(super) fn warnings(&self) -> Vec<String> {
        let of_routes = self.route_warnings.iter().map(|it| &it.text);
        self.general_warnings
            .iter()
            .chain(of_routes)
            .cloned()
            .collect()
    }

    pub(super) fn refused(&self) -> Vec<Refused> {
        [&self.refused_pairs[..], &self.refused_routes].concat()
    }
}

/// What a load took from the disk. What is wrong with single files is in there as well.
pub(super) struct Read {
    pub(super) router: RouterConfig,
    pub(super) error_pages: ErrorPages,
    /// Those that need no table of routes.
    findings: Findings,
    /// The route files that were looked for; `None` for all. One that is not among `routes` is gone.
    pub(super) scope: Option<Vec<Arc<Path>>>,
    /// Folders of certificates, to be watched.
    pub(super) folders: Vec<PathBuf>,
    /// The same object as before, if the same certificates are used in the same way.
    certificates: Arc<CertificateStore>,
    /// Pairs that are served.
    pairs: Vec<Unit>,
    routes: RouteFiles,
}

/// Route files, with what they name.
struct RouteFiles {
    files: Vec<ReadRoutes>,
    authorities: Authorities,
    /// Of the DNS names that no active file had.
    addresses: Addresses,
}

/// A route file without its text.
struct ReadRoutes {
    file: Arc<Path>,
    content: Result<RouteFile, ConfigErrors>,
    unit: Unit,
}

/// What is in force and may stay so: settings and certificates.
pub(super) struct Previous<'a> {
    pub(super) router: &'a RouterConfig,
    pub(super) snapshot: &'a Snapshot,
    pub(super) addresses: &'a Addresses,
}

/// A table with the rules of the files that were read in place of those before.
pub(super) struct Merged {
    pub(super) table: RouteTable,
    pub(super) files: FileRules,
    pub(super) certificates: Arc<CertificateStore>,
    /// Rules that the table did not have like this before.
    pub(super) fresh: Vec<Arc<RouteTarget>>,
    /// Whether any rule is new, other than before, or gone.
    pub(super) changed: bool,
    /// What the files of the scope had in force before, and what they have now.
    pub(super) old: Vec<Arc<Made>>,
    pub(super) new: Vec<Arc<Made>>,
    pub(super) findings: Findings,
    /// What is to be kept for the next start.
    pub(super) units: Units,
}

/// Loads a configuration once, for a command that looks at it and ends.
///
/// # Errors
/// `router.yaml` is refused, or a folder that it names cannot be read: then everything that is wrong
/// with any file.
pub fn build_once(file: &Path, now: SystemTime) -> Result<Built, ConfigErrors> {
    first(load::load(file), now).map(|(built, _)| built)
}

/// A snapshot of files where there was none before, and where what is good is to be kept.
pub(super) fn first(
    loaded: LoadedConfig,
    now: SystemTime,
) -> Result<(Built, LastGood), ConfigErrors> {
    let state = loaded.router.as_ref().map(RouterConfig::state);
    let last_good = LastGood::new(state.unwrap_or(Path::new("")), &loaded.file);
    let read = read(loaded, Basis::Ended(&last_good), now)?;
    let mut interner = Interner::default();
    interner.client_cas = read.router.registry.is_some().then(Arc::default);
    let mut before = Before::Ended(Ended::new(&last_good));
    let nothing = FileRules::default();
    let merged = merge(
        &read,
        RouteTable::default(),
        &nothing,
        &mut before,
        &mut interner,
    );
    let Read {
        router,
        error_pages,
        folders,
        ..
    } = read;
    let snapshot = Arc::new(Snapshot {
        generation: 1,
        routes: merged.table,
        unavailable: RouteTable::default(),
        certificates: merged.certificates,
        automatic: Arc::default(),
        challenges: Arc::default(),
        settings: Arc::new(settings(&router, error_pages)),
    });
    let built = Built {
        snapshot,
        router,
        warnings: merged.findings.warnings(),
        refused: merged.findings.refused(),
        findings: merged.findings,
        files: merged.files,
        interner,
        units: merged.units,
        folders,
    };
    Ok((built, last_good))
}

/// What a load may fall back on.
pub(super) enum Basis<'a> {
    /// What is in force.
    Running(Previous<'a>),
    /// What was good before this process began.
    Ended(&'a LastGood),
}

/// Reads what the files name: certificates, and the authorities of upstreams. Blocks.
///
/// # Errors
/// `router.yaml` is refused, or a folder that it names cannot be read.
pub(super) fn read(
    loaded: LoadedConfig,
    basis: Basis<'_>,
    now: SystemTime,
) -> Result<Read, ConfigErrors> {
    let LoadedConfig {
        router,
        routes,
        ignored,
        mut errors,
        file,
    } = loaded;
    let mut warnings: Vec<String> = ignored.iter().map(ToString::to_string).collect();
    let error_pages = ErrorPages::read(router.iter().flat_map(|it| &it.error_pages), &mut errors);
    let (known, saved) = match &basis {
        Basis::Running(previous) => (Some(previous.addresses), Addresses::new()),
        Basis::Ended(last_good) => (None, last_good.addresses()),
    };
    let certificates = router
        .as_ref()
        .and_then(|router| certificates(router, basis, now, &mut warnings, &mut errors));
    let (Some(router), Some(certificates), true) = (router, certificates, errors.is_empty()) else {
        // Whoever has to look at the files is told of all.
        let broken = routes.iter().filter_map(|file| file.content.as_ref().err());
        errors.extend(broken.flat_map(|it| it.errors()).cloned());
        return Err(ConfigErrors::from_errors(errors).unwrap_or_else(|| {
            ConfigErrors::whole_file(
                &file,
                InvalidValue::new("was rejected for an unknown reason"),
            )
        }));
    };
    if let Some(RegistryConfig {
        store: RegistryStore::Etcd(EtcdStore { tls: None, .. }),
        ..
    }) = &router.registry
    {
        warnings.push(
            "registry.store.etcd: TLS is off, so any user on this host can change any route"
                .to_owned(),
        );
    }
    let mut contents = routes.iter().flat_map(|file| &file.content);
    if contents.all(|content| content.routes.is_empty()) && router.registry.is_none() {
        warnings.push("the route files contain no routes: every request gets a 404".into());
    }
    let mut route_warnings = Vec::new();
    let routes = RouteFiles::read(routes, &router, (known, saved), &mut route_warnings);
    let Certificates {
        store,
        refused,
        pairs,
        folders,
    } = certificates;
    Ok(Read {
        router,
        error_pages,
        findings: Findings {
            general_warnings: warnings,
            route_warnings,
            refused_pairs: refused,
            refused_routes: Vec::new(),
        },
        scope: None,
        folders,
        certificates: store,
        pairs,
        routes,
    })
}

/// As [`read`], if nothing has changed but the route files of `scope`. `routes` are those of them that exist, and `findings` those of
/// the last load.
pub(super) fn read_only(
    scope: Vec<Arc<Path>>,
    routes: Vec<LoadedRoutes>,
    previous: &Previous<'_>,
    mut findings: Findings,
) -> Read {
    let warnings = &mut findings.route_warnings;
    warnings.retain(|it| !scope.contains(&it.file));
    let addresses = (Some(previous.addresses), Addresses::new());
    Read {
        routes: RouteFiles::read(routes, previous.router, addresses, warnings),
        router: previous.router.clone(),
        error_pages: previous.snapshot.settings.error_pages.clone(),
        findings,
        scope: Some(scope),
        folders: Vec::new(),
        certificates: Arc::clone(&previous.snapshot.certificates),
        pairs: Vec::new(),
    }
}

impl RouteFiles {
    /// `known` and `saved` are those of [`names::resolve`].
    fn read(
        routes: Vec<LoadedRoutes>,
        router: &RouterConfig,
        (known, saved): (Option<&Addresses>, Addresses),
        warnings: &mut Vec<RouteWarning>,
    ) -> Self {
        let mut authorities = Authorities::new();
        for content in routes.iter().flat_map(|file| &file.content) {
            for ca in load::authorities(content) {
                // Many upstreams may name one file.
                if !authorities.contains_key(ca) {
                    authorities.insert(ca.clone(), read_bounded(ca, MAX_BYTES as u64));
                }
            }
        }
        let tcp_timeouts = router.timeouts.for_tcp();
        for LoadedRoutes { file, content, .. } in &routes {
            let mut warn = |text| warnings.push(RouteWarning::new(file, text));
            for route in content.iter().flat_map(|it| &it.routes) {
                let (file, line) = (file.display(), route.position.line);
                let timeouts = match route.host.port() {
                    Some(_) => &tcp_timeouts,
                    None => &router.timeouts,
                };
                if let Some(port) = route.host.port().filter(|it| !router.tcp.contains(*it)) {
                    warn(format!(
                        "{file}:{line}: the router does not listen on port {port}: add it to `tcp.ports`"
                    ));
                }
                for (option, bound) in route.policy.capped(timeouts, &router.limits) {
                    warn(format!(
                        "{file}:{line}: {option}: exceeds the router's {bound}, which applies instead"
                    ));
                }
            }
            for unused in content.iter().flat_map(RouteFile::unused_upstreams) {
                let (file, name) = (file.display(), &unused.name);
                warn(format!("{file}: upstreams.{name}: not used by any route"));
            }
        }
        let addresses = names::resolve(&routes, known, saved, &router.name_servers, warnings);
        let files = routes.into_iter();
        Self {
            files: Vec::from_iter(files.map(|file| ReadRoutes::new(file, &authorities))),
            authorities,
            addresses,
        }
    }
}

impl ReadRoutes {
    fn new(loaded: LoadedRoutes, authorities: &Authorities) -> Self {
        let LoadedRoutes {
            file,
            text,
            content,
        } = loaded;
        let mut files = vec![file.to_path_buf()];
        let mut contents = vec![text.as_slice()];
        for ca in content.iter().flat_map(load::authorities) {
            if let Some(Ok(pem)) = authorities.get(ca)
                && !files.contains(ca)
            {
                files.push(ca.clone());
                contents.push(pem);
            }
        }
        let unit = Unit {
            name: routes_unit(&file),
            files,
            digest: digest_of(contents),
        };
        Self {
            file,
            content,
            unit,
        }
    }
}

/// Puts the rules of the files that were read in place of those that the files of its scope had in `table`.
/// What did not change stays the same object. The uses of the previous files' upstreams are left to
/// the caller, who releases them once what replaces them is in force.
pub(super) fn merge(
    read: &Read,
    mut table: RouteTable,
    previous: &FileRules,
    before: &mut Before<'_>,
    interner: &mut Interner,
) -> Merged {
    interner.forget_system_authorities();
    let RouteFiles {
        files: routes,
        authorities,
        addresses,
    } = &read.routes;
    interner.addresses.extend(addresses.clone());
    let candidates: Vec<_> = routes
        .iter()
        .map(|ReadRoutes { file, content, .. }| Candidate { file, content })
        .collect();
    let (new, refused) = standing::choose(&candidates, authorities, &table, before, interner);
    let new = Vec::from_iter(new.into_iter().map(Arc::new));
    let old = match &read.scope {
        Some(scope) => Vec::from_iter(scope.iter().filter_map(|it| previous.by_file(it).cloned())),
        None => previous.all(),
    };
    let mut files = previous.replaced(&old, &new);
    // Both walk over all files.
    let any =
        |has: fn(&Made) -> bool| read.scope.is_none() || old.iter().chain(&new).any(|it| has(it));
    if !addresses.is_empty() || any(|it| it.upstreams.iter().any(|it| it.named.is_some())) {
        files.adopt_addresses(&mut interner.addresses);
    }
    if any(|it| it.limits != TrafficLimits::default()) {
        interner
            .tenants
            .set_file_limits(&read.router.limits, files.limits());
    }
    let is_known = |target: &&Arc<RouteTarget>| {
        let known = table.get(&target.host);
        known.is_some_and(|known| Arc::ptr_eq(known, target))
    };
    let (kept, fresh): (Vec<_>, Vec<_>) = new.iter().flat_map(|it| &it.targets).partition(is_known);
    let fresh: Vec<_> = fresh.into_iter().cloned().collect();
    let changed = !fresh.is_empty() || files.rules != previous.rules;
    if changed {
        let kept: std::collections::HashSet<_> = kept.into_iter().map(Arc::as_ptr).collect();
        for old in old.iter().flat_map(|it| &it.targets) {
            if !kept.contains(&Arc::as_ptr(old)) {
                table.remove(&old.host);
            }
        }
    }
    for target in &fresh {
        table
            .insert(Arc::clone(target))
            .expect("files that claim what somebody else has were refused");
    }
    let stays: std::collections::HashSet<_> = refused.iter().map(|it| &it.file).collect();
    let is_in_force = |file: &Path| files.by_file(file).is_some();
    let units = routes.iter().filter(|it| is_in_force(&it.file));
    let units = units.map(|it| match stays.contains(&it.file) {
        true => Unit::as_it_is(it.unit.name.clone()),
        false => it.unit.clone(),
    });
    let gone = read.scope.iter().flatten().filter(|it| !is_in_force(it));
    let units = Units {
        in_force: read.pairs.iter().cloned().chain(units).collect(),
        gone: gone.map(|it| routes_unit(it)).collect(),
        is_complete: read.scope.is_none(),
    };
    let refused = refused.into_iter().map(|it| Refused {
        file: it.file.to_path_buf(),
        errors: it.errors,
        stays: it.stays,
        partly: false,
    });
    let mut findings = read.findings.clone();
    findings.refused_routes = refused.collect();
    findings
        .route_warnings
        .extend(uncovered::warnings(&new, &read.certificates, &read.router));
    Merged {
        table,
        files,
        certificates: Arc::clone(&read.certificates),
        fresh,
        changed,
        old,
        new,
        findings,
        units,
    }
}

impl Built {
    /// What the metrics tell of it.
    pub fn size(&self) -> SnapshotSize {
        size(&self.snapshot, &self.files, &self.interner)
    }

    /// Number of upstreams that a route leads to.
    pub fn upstreams(&self) -> usize {
        upstreams(&self.files, &self.interner)
    }

    /// Number of tenants that own a route file.
    pub fn tenants(&self) -> usize {
        self.files.tenants()
    }

    /// Number of route files.
    pub fn route_files(&self) -> usize {
        self.files.files()
    }
}

/// What the metrics tell of what is in force.
pub(super) fn size(snapshot: &Snapshot, files: &FileRules, interner: &Interner) -> SnapshotSize {
    let expiries = snapshot.certificates.iter().map(|it| it.not_after());
    SnapshotSize {
        generation: snapshot.generation,
        routes: snapshot.routes.len() as u64,
        upstreams: upstreams(files, interner) as u64,
        certificates: snapshot.certificates.len() as u64,
        soonest_expiry: expiries.min().map(from_unix_seconds),
    }
}

/// How many upstreams a route leads to.
pub(super) fn upstreams(files: &FileRules, interner: &Interner) -> usize {
    interner.upstreams().saturating_sub(files.unused_upstreams)
}

/// What the request path reads of `router.yaml`.
pub(super) fn settings(router: &RouterConfig, error_pages: ErrorPages) -> ReloadableSettings {
    ReloadableSettings {
        redirect: router.http.redirect,
        https_port: router.http.https_port,
        http2: router.https.http2,
        http3: router.https.http3,
        trusted_proxies: router.trusted_proxies.clone(),
        trusted_cdns: router.trusted_cdns.clone(),
        error_pages,
        proxy_protocol: router.proxy_protocol.clone(),
        name_servers: router.name_servers.clone(),
        tracing: router.tracing,
        upgrades: router
            .upgrades
            .iter()
            .map(|protocol| protocol.to_ascii_lowercase())
            .collect(),
        timeouts: router.timeouts.clone(),
        limits: router.limits.clone(),
        access_log: router.access_log,
    }
}

/// What a load found in the folder of certificates.
struct Certificates {
    store: Arc<CertificateStore>,
    refused: Vec<Refused>,
    pairs: Vec<Unit>,
    folders: Vec<PathBuf>,
}

fn certificates(
    router: &RouterConfig,
    basis: Basis<'_>,
    now: SystemTime,
    warnings: &mut Vec<String>,
    errors: &mut Vec<ConfigError>,
) -> Option<Certificates> {
    let policy = TlsPolicy {
        minimum: router.https.minimum_tls,
        http2: router.https.http2,
    };
    let files = router.certificates.as_ref();
    let default = files.and_then(|it| it.default.as_deref());
    let rotation = router.registry.as_ref().map(|it| it.ticket_rotation);
    let tickets = || rotation.map(SharedTickets::new);
    let directory = files.map(|it| &it.directory);
    let loaded = match (&basis, directory) {
        (Basis::Running(previous), None) => {
            CertificateStore::empty(&policy, Some(&previous.snapshot.certificates), None)
        }
        (Basis::Ended(_), None) => CertificateStore::empty(&policy, None, tickets()),
        (Basis::Running(previous), Some(directory)) => {
            let known = &*previous.snapshot.certificates;
            CertificateStore::load(
                directory,
                default,
                &policy,
                Some(known),
                &acme_names(router, &basis),
            )
        }
        (Basis::Ended(last_good), Some(directory)) => {
            let earlier = |pair: &str| {
                let mut files = last_good.load(&pair_unit(pair))?.into_iter();
                Some((files.next()?.1, files.next()?.1))
            };
            let first = First {
                tickets: tickets(),
                earlier: &earlier,
            };
            CertificateStore::load_first(
                directory,
                default,
                &policy,
                first,
                &acme_names(router, &basis),
            )
        }
    };
    let told = |error: &CertificateError| ConfigError {
        help: help_for(error).map(str::to_owned),
        ..about(&error.file, "", error.problem.to_string())
    };
    let (store, notes) = match loaded {
        Ok(loaded) => loaded,
        Err(found) => {
            errors.extend(found.0.iter().map(told));
            return None;
        }
    };
    warnings.extend(notes.warnings.iter().map(ToString::to_string));
    if let Some(directory) = directory.filter(|_| store.is_empty() && router.acme.is_none()) {
        let directory = directory.display();
        warnings.push(format!(
            "{directory}: contains no certificates: every TLS handshake is rejected; \
             {FIRST_CERTIFICATE}"
        ));
    }
    for certificate in store.iter() {
        let end = from_unix_seconds(certificate.not_after());
        if end > now && end <= now + EXPIRY_WARNING {
            let file = certificate.file().display();
            warnings.push(format!("{file}: expires on {}", date(end)));
        }
    }
    let read = notes.read.into_iter().map(|pair| Unit {
        name: pair_unit(&pair.name),
        files: vec![pair.chain, pair.key],
        digest: pair.digest,
    });
    let stays = notes
        .refused
        .iter()
        .filter(|pair| pair.stays || pair.partly);
    let stays = stays.map(|pair| Unit::as_it_is(pair_unit(&pair.name)));
    let pairs = read.chain(stays).collect();
    let refused = notes.refused.iter().filter_map(|pair| {
        Some(Refused {
            file: pair.errors.first()?.file.clone(),
            errors: ConfigErrors::from_errors(pair.errors.iter().map(told).collect())?,
            stays: pair.stays,
            partly: pair.partly,
        })
    });
    Some(Certificates {
        refused: refused.collect(),
        pairs,
        folders: notes.folders,
        store: match basis {
            Basis::Running(Previous {
                router: before,
                snapshot,
                ..
            }) if before == router && same_certificates(&snapshot.certificates, &store) => {
                Arc::clone(&snapshot.certificates)
            }
            _ => Arc::new(store),
        },
    })
}

fn acme_names(router: &RouterConfig, basis: &Basis<'_>) -> AcmeNames {
    let Some(acme) = &router.acme else {
        return AcmeNames::default();
    };
    let issued = match basis {
        Basis::Running(previous) => previous.snapshot.automatic.iter().cloned().collect(),
        Basis::Ended(_) => {
            let cached = Cache::new(&router.acme_state()).load();
            cached.into_values().map(|it| it.certificate).collect()
        }
    };
    AcmeNames::new(issued, acme.dns_names())
}

fn same_certificates(a: &CertificateStore, b: &CertificateStore) -> bool {
    a.len() == b.len()
        && a.has_same_conflicts(b)
        && a.iter().zip(b.iter()).all(|(a, b)| Arc::ptr_eq(a, b))
}

/// An error that is not at a place of the text.
pub(super) fn about(file: &Path, field: &str, message: String) -> ConfigError {
    ConfigError {
        file: file.to_owned(),
        position: Position::START,
        field: field.to_owned(),
        message,
        help: None,
        source_line: None,
    }
}
