//! `provisioner bundle`: packs what is installed, and looks whether it is whole.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, anyhow, ensure};
use clap::{Args, Subcommand};
use daemon::files::Replacement;
use daemon::{output, table, timestamp};
use indicatif::HumanBytes;
use reqwest::Url;
use serde_json::json;

use crate::fetch::{Downloads, Lock, Order, fetch};
use crate::model::bundle::{self, Bundle, Item, LeftOut, Problem};
use crate::model::input::read_as;
use crate::model::stack::components;
use crate::model::stack::official::{self, Architecture, Kubernetes, Place, Release};

/// How many files that were left out are named.
const NAMED: usize = 10;

const CREATE: &str = "\
Packs every binary and image of a cluster into one bundle, so that its hosts download none of them.

Without a directory, it downloads the newest patch of each upstream release, and checks each file against its published \
SHA-256. Downloads are retried and resumed, and are cached in --downloads for the next run. HTTPS_PROXY, NO_PROXY and \
SSL_CERT_FILE are honoured.

The lock file records the versions, their digests and --with. The next run keeps those overrides, and --locked repeats it all.

With a directory, it packs your own releases. Unpack each one into COMPONENT/VERSION, with its binaries at the paths that \
they should have in the bundle. Binaries and images are detected by content; other files, including compressed ones, are \
skipped. A LICENSE file in COMPONENT/VERSION or in COMPONENT gives the licence: either the release's own file, or one that \
contains the SPDX identifier. The same releases always produce the same bytes.";

const CREATE_EXAMPLES: &str = "\
Examples:
  provisioner bundle create --kubernetes 1.37 --output bundle.tar
      Download the newest patch of Kubernetes 1.37 and of the matching components.
  provisioner bundle create --locked --from /media/releases --output bundle.tar
      The same bundle again, air-gapped: /media/releases is a copy of another machine's --downloads.

Your own releases:
  mkdir -p releases/etcd/3.5.30 releases/cni/1.7.1/cni releases/pause/3.10/images
  tar xf etcd-v3.5.30-linux-amd64.tar.gz -C releases/etcd/3.5.30 --strip-components=1
  tar xf cni-plugins-linux-amd64-v1.7.1.tgz -C releases/cni/1.7.1/cni
  docker save registry.k8s.io/pause:3.10 > releases/pause/3.10/images/pause.tar
  for it in etcd cni pause; do echo Apache-2.0 > releases/$it/LICENSE; done
  provisioner bundle create releases --output bundle.tar

That bundle contains etcd, etcdctl, etcdutl, cni/bridge and the other plugins, and images/pause.tar.";

/// `provisioner bundle`.
#[derive(Debug, Args)]
pub(super) struct BundleArgs {
    #[command(subcommand)]
    command: BundleCommand,
}

#[derive(Debug, Subcommand)]
enum BundleCommand {
    /// Create a bundle from upstream releases or from your own
    #[command(long_about = CREATE, after_long_help = CREATE_EXAMPLES)]
    Create(CreateArgs),
    /// List the upstream releases for a Kubernetes version, and their sources
    ///
    /// VERSION is the oldest patch that `bundle create` takes. TESTED is the newest version that has run in a cluster; `-` means that only a test double has.
    List(ListArgs),
    /// List a bundle's contents, and check every item against its checksum
    ///
    /// Exits with 1 if an item is corrupt, missing or not in the manifest.
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Directory of your own releases, unpacked into COMPONENT/VERSION
    #[arg(value_name = "DIR")]
    releases: Option<PathBuf>,
    /// The Kubernetes version: 1.37.3, or 1.37 for its newest patch. Default: the minor version in the lock file, or that of `bundle list`
    #[arg(long, value_name = "VERSION", conflicts_with = "releases")]
    kubernetes: Option<Kubernetes>,
    /// Override a component's version: etcd=3.6.18, containerd=2.4 for its newest patch, traefik=none or etcd=default. May be repeated
    #[arg(long = "with", value_name = "COMPONENT=VERSION", conflicts_with = "releases", value_parser = pair)]
    versions: Vec<(String, String)>,
    /// The hosts' architecture. Default: that in the lock file, or this machine's
    #[arg(long, value_name = "ARCH", conflicts_with = "releases")]
    arch: Option<Architecture>,
    /// Directory with Gatehouse's binaries for that architecture. Default: this binary's
    #[arg(long, value_name = "DIR", conflicts_with = "releases")]
    binaries: Option<PathBuf>,
    /// The lock file. Default: bundle.lock in the output's directory
    #[arg(long, value_name = "FILE", conflicts_with = "releases")]
    lock: Option<PathBuf>,
    /// Take exactly the versions and digests in the lock file
    #[arg(long, conflicts_with_all = ["releases", "kubernetes", "versions", "arch"])]
    locked: bool,
    /// Read all releases from this directory, without network access
    #[arg(long, value_name = "DIR", conflicts_with = "releases")]
    from: Option<PathBuf>,
    /// Use a mirror for a host, such as registry.k8s.io=https://mirror.example.org/k8s. May be repeated
    #[arg(long = "mirror", value_name = "HOST=URL", conflicts_with_all = ["releases", "from"], value_parser = mirror)]
    mirrors: Vec<(String, Url)>,
    /// Download cache; default: gatehouse/releases in $XDG_CACHE_HOME or ~/.cache
    #[arg(long, value_name = "DIR", conflicts_with_all = ["releases", "from"])]
    downloads: Option<PathBuf>,
    /// Output path: a tar archive if it ends in .tar, otherwise a new directory
    #[arg(long, short, value_name = "FILE|DIR")]
    output: PathBuf,
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Kubernetes version: 1.37.3, or 1.37, whose patch is shown as x; `bundle create` looks up the newest one
    #[arg(value_name = "VERSION", default_value_t = Kubernetes::Patch(components::default_kubernetes()))]
    kubernetes: Kubernetes,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct VerifyArgs {
    /// The bundle: a directory or a tar archive
    bundle: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs it; gives the exit status.
pub(super) fn run(args: &BundleArgs) -> anyhow::Result<u8> {
    match &args.command {
        BundleCommand::Create(args) => create(args),
        BundleCommand::List(args) => list(args),
        BundleCommand::Verify(args) => verify(args),
    }
}

fn create(args: &CreateArgs) -> anyhow::Result<u8> {
    let created = match &args.releases {
        Some(releases) => bundle::create(releases, &args.output)?,
        None => download(args)?,
    };
    output::complain(&left_out(&created.left_out));
    output::print(&table(&created.items))?;
    output::warn(&advisories(&created.items));
    Ok(0)
}

fn download(args: &CreateArgs) -> anyhow::Result<bundle::Created> {
    let path = args
        .lock
        .clone()
        .unwrap_or_else(|| args.output.with_file_name("bundle.lock"));
    let mut lock = if path.exists() {
        let text = read_as(&path, |text, _| Ok(text.to_owned()))?;
        Lock::parse(&text)
            .map_err(|reason| anyhow!("{}: {reason}; correct or delete it", path.display()))?
    } else {
        ensure!(
            !args.locked,
            "{} does not exist: run without --locked, or name it with --lock",
            path.display()
        );
        Lock::new(Architecture::OWN)
    };
    if args.locked {
        let problems = lock.inconsistencies();
        ensure!(
            problems.is_empty(),
            "{} is incomplete or inconsistent: restore it, or run without --locked and choose versions with --with\n  {}",
            path.display(),
            problems.join("\n  ")
        );
    }
    for (name, value) in &lock.overrides {
        if args.versions.iter().all(|it| it.0 != *name) {
            output::complain(&format!(
                "{} keeps --with {name}={value}; another --with replaces that\n",
                path.display()
            ));
        }
    }
    for (name, value) in &args.versions {
        lock.set(name, value).map_err(anyhow::Error::msg)?;
    }
    lock.architecture = args.arch.unwrap_or(lock.architecture);
    let order = match args.locked {
        true => Order::Locked,
        false => Order::Newest(args.kubernetes.unwrap_or_else(|| lock.kubernetes())),
    };
    let created = fetch(
        order,
        &mut lock,
        &downloads(args)?,
        args.binaries.as_deref(),
        &args.output,
    )?;
    if !args.locked {
        write_lock(&lock, &path)
            .with_context(|| format!("the bundle is written, but {} is not", path.display()))?;
    }
    Ok(created)
}

fn write_lock(lock: &Lock, path: &Path) -> std::io::Result<()> {
    let mut file = Replacement::begin(path, 0o644)?;
    writeln!(file, "{:#}", json!(lock))?;
    file.finish()
}

/// The components that are out of support, have a known fault, or have not run.
fn advisories(items: &[Item]) -> Vec<String> {
    let versions = items
        .iter()
        .map(|it| (it.name.clone(), it.version.clone()))
        .collect();
    let today = timestamp::date(SystemTime::now());
    let among = || components::among(&versions);
    let mut warnings =
        Vec::from_iter(among().filter_map(|(it, version)| it.advisory(version, &today)));
    let untested = Vec::from_iter(among().filter_map(|(it, version)| it.untested(version)));
    if !untested.is_empty() {
        warnings.push(format!("these versions have not run with Gatehouse, so try the bundle on one cluster first: {}", untested.join(", ")));
    }
    warnings.extend(components::outdated_list(SystemTime::now()));
    warnings
}

fn downloads(args: &CreateArgs) -> anyhow::Result<Downloads> {
    if let Some(folder) = &args.from {
        return Ok(Downloads::offline(folder.clone()));
    }
    let cache = || {
        let own = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
        let home = || std::env::home_dir().map(|it| it.join(".cache"));
        own.filter(|it| it.is_absolute())
            .or_else(home)
            .map(|it| it.join("gatehouse/releases"))
    };
    let folder = args.downloads.clone().or_else(cache);
    let folder = folder
        .context("cannot find the home directory: use --downloads to set the download cache")?;
    Downloads::online(folder, args.mirrors.iter().cloned().collect())
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() && !value.is_empty() => {
            Ok((name.to_owned(), value.to_owned()))
        }
        _ => Err("expected NAME=VALUE"),
    }
}

fn mirror(text: &str) -> Result<(String, Url), String> {
    let (host, url) = pair(text)?;
    let url = Url::parse(&url).map_err(|error| format!("{url}: {error}"))?;
    if matches!(url.scheme(), "https" | "http") {
        Ok((host, url))
    } else {
        Err("the mirror's URL must start with https:// or http://".to_owned())
    }
}

fn list(args: &ListArgs) -> anyhow::Result<u8> {
    let versions = official::defaults(args.kubernetes).map_err(anyhow::Error::msg)?;
    let releases = official::releases(&versions, Architecture::OWN);
    if args.json {
        output::print(&format!("{:#}\n", json!({"releases": releases})))?;
        return Ok(0);
    }
    let row = |release: &Release| {
        let from = match &release.place {
            Place::Files(files) => files
                .first()
                .map(|it| it.address.clone())
                .unwrap_or_default(),
            Place::Image(reference) | Place::ProgramOfImage(reference) => reference.clone(),
        };
        [
            release.component.to_owned(),
            release.version.clone(),
            release.tested.unwrap_or("-").to_owned(),
            from,
        ]
    };
    output::print(&table::table(
        ["COMPONENT", "VERSION", "TESTED", "FROM"],
        releases.iter().map(row),
    ))?;
    Ok(0)
}

fn verify(args: &VerifyArgs) -> anyhow::Result<u8> {
    let bundle = Bundle::open(&args.bundle)?;
    let problems = bundle.verify();
    if args.json {
        let (versions, items) = (bundle.versions(), bundle.items());
        let found = json!({"versions": versions, "items": items, "problems": problems});
        output::print(&format!("{found:#}\n"))?;
    } else {
        output::print(&table(bundle.items()))?;
        output::complain(&told(&problems, bundle.items().len()));
        let mut warnings = advisories(bundle.items());
        warnings.extend(
            bundle::ensure_installable(bundle.release())
                .err()
                .map(|it| it.to_string()),
        );
        output::warn(&warnings);
    }
    Ok(u8::from(!problems.is_empty()))
}

/// Files of releases are many (`Documentation/`), and most are left out rightly.
fn left_out(left_out: &[LeftOut]) -> String {
    let mut text = String::new();
    for LeftOut { path, reason } in left_out.iter().take(NAMED) {
        text += &format!("skipped: {path} {reason}\n");
    }
    match left_out.len().saturating_sub(NAMED) {
        0 => text,
        more => text + &format!("skipped: {more} more\n"),
    }
}

fn told(problems: &[Problem], items: usize) -> String {
    if problems.is_empty() {
        return format!("{items} items verified against the manifest\n");
    }
    problems.iter().map(|it| format!("{it}\n")).collect()
}

/// Components, one a line.
fn table(items: &[Item]) -> String {
    let mut components: BTreeMap<&str, Vec<&Item>> = BTreeMap::new();
    for item in items {
        components.entry(&item.component).or_default().push(item);
    }
    let row = |(component, items): (&str, Vec<&Item>)| {
        let mut licences: Vec<&str> = items.iter().map(|it| it.licence.as_str()).collect();
        licences.dedup();
        let names: Vec<&str> = items.iter().map(|it| it.name.as_str()).collect();
        let version = items.first().map(|it| it.version.clone());
        [
            component.to_owned(),
            version.unwrap_or_default(),
            licences.join(", "),
            size(&items),
            names.join(" "),
        ]
    };
    let head = ["COMPONENT", "VERSION", "LICENCE", "SIZE", "ITEMS"];
    table::table(head, components.into_iter().map(row))
}

fn size(items: &[&Item]) -> String {
    let bytes = items
        .iter()
        .fold(0_u64, |sum, it| sum.saturating_add(it.bytes));
    HumanBytes(bytes).to_string()
}
