//! `router init`: what a first try needs, so that the first page comes before the first certificate
//! authority is asked for anything.

mod certificates;
pub(super) mod renewal;
mod starter;

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Context as _;
use clap::Args;
use config::net::parse_socket_address;
use config::route::HostMatch;
use config::router::RouterConfig;
use daemon::files::{self, Replacement, give_to_folders_owner};
use daemon::output;
use nix::fcntl::OFlag;
use serde::Serialize;

use super::registry::WrongUsage;
use super::registry::operator::create_operator;
use super::{ConfigArgs, FAILED, OK, mention_left_out};
use crate::control::build::{Built, build_once};
use certificates::LocalAuthority;

/// Whose token is made.
const OPERATOR: &str = "me";

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Host to create a certificate for, such as shop.localhost; hosts in route files always get
    /// one
    #[arg(value_parser = host)]
    host: Option<HostMatch>,
    /// Address and port that serve HOST, such as 127.0.0.1:8000; only for a new configuration
    #[arg(value_parser = parse_socket_address)]
    endpoint: Option<SocketAddr>,
    #[command(flatten)]
    config: ConfigArgs,
    /// Only renew the local CA's certificates that are in the last third of their year
    #[arg(long, conflicts_with = "host")]
    renew: bool,
    /// Print the created files as JSON, each with file and note
    #[arg(long)]
    json: bool,
}

/// A file that was not there before, or had to be renewed.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Made {
    file: PathBuf,
    /// What it is for, or how long it is good.
    note: String,
}

pub(super) fn init(args: &InitArgs) -> anyhow::Result<u8> {
    let file = &args.config.config;
    let mut made = Vec::new();
    if args.renew {
        renewal::renew(file, SystemTime::now(), &mut made)?;
        if args.json {
            output::print(&(serde_json::to_string_pretty(&made)? + "\n"))?;
        } else if !made.is_empty() {
            output::print(&told(&made))?;
        }
        return Ok(OK);
    }
    let route = args.host.as_ref().zip(args.endpoint);
    match (route, file.exists()) {
        (Some((host, endpoint)), false) => {
            starter::write(
                file,
                host,
                endpoint,
                nix::unistd::geteuid().is_root(),
                &mut made,
            )?;
        }
        (None, true) => {}
        (Some(_), true) => anyhow::bail!(
            "{} already exists: add the route to one of its route files, and omit ENDPOINT",
            file.display()
        ),
        (None, false) => {
            let text = "no configuration found: give a host and an endpoint to create one, as in \
                 `router init shop.localhost 127.0.0.1:8000`";
            return Err(WrongUsage(text).into());
        }
    }
    let completed = complete(file, args.host.as_ref(), SystemTime::now(), &mut made);
    let built = completed.as_ref().ok().and_then(Option::as_ref);
    let registry = built.and_then(|it| it.router.registry.as_ref());
    let missing = registry.and_then(|it| registry::check::check(it).err());
    if args.json && (built.is_some() || !made.is_empty()) {
        output::print(&(serde_json::to_string_pretty(&made)? + "\n"))?;
    } else if !made.is_empty() || (built.is_some() && missing.is_none()) {
        output::print(&told(&made))?;
    }
    if let Some(missing) = missing {
        output::complain(&format!(
            "warning: {missing}\nhelp: provide it yourself, or remove its field from {}\n",
            file.display()
        ));
    }
    let Some(built) = completed? else {
        return Ok(FAILED);
    };
    let is_complete = built.refused.is_empty();
    if let (true, false, Some((host, _))) = (is_complete, args.json, route) {
        output::print(&next_steps(file, &built.router, host))?;
    }
    Ok(if is_complete { OK } else { FAILED })
}

/// Makes what the configuration names and what is not there, and a certificate for `host`; renews what was
/// made here before and ends soon. `None` if the configuration is refused, which was said.
fn complete(
    file: &Path,
    host: Option<&HostMatch>,
    now: SystemTime,
    made: &mut Vec<Made>,
) -> anyhow::Result<Option<Built>> {
    // Without the folder nothing can be built. What else is wrong with the file is told there.
    if let Ok(router) = files::parse(file, RouterConfig::parse)
        && let Some(certificates) = &router.certificates
    {
        folder(&certificates.directory)?;
    }
    let built = match build_once(file, now) {
        Ok(built) => built,
        Err(errors) => {
            output::complain(&errors.report());
            return Ok(None);
        }
    };
    mention_left_out(&built);
    let mut authority = LocalAuthority::beside(file, now);
    authority.cover(&built, host, made)?;
    renewal::renew(file, now, made)?;
    let registry = built.router.registry.as_ref();
    if let Some(api) = registry.and_then(|it| it.api.as_ref()) {
        authority.serve_registry(api, made)?;
        if let Some(operators) = api.operators.as_deref().filter(|it| !it.exists()) {
            let place = operators.with_file_name(format!("{OPERATOR}.token"));
            parent_folder(operators)?;
            let (_, token) = create_operator(OPERATOR, operators)?;
            write_owners(&place, &format!("{token}\n"))?;
            made.push(Made::new(
                operators,
                "token digests of the registry operators",
            ));
            made.push(Made::new(
                &place,
                "token of the first operator, for GATEHOUSE_TOKEN_FILE",
            ));
        }
    }
    Ok(Some(built))
}

fn host(text: &str) -> Result<HostMatch, String> {
    match HostMatch::parse(text).map_err(|wrong| wrong.to_string())? {
        HostMatch::Port(_) => {
            Err("must be a host name: add TCP ports to the files afterwards".to_owned())
        }
        name => Ok(name),
    }
}

impl Made {
    fn new(file: &Path, note: impl Into<String>) -> Self {
        Self {
            file: file.to_owned(),
            note: note.into(),
        }
    }
}

fn told(made: &[Made]) -> String {
    if made.is_empty() {
        return "nothing is missing\n".to_owned();
    }
    let name = |it: &Made| it.file.display().to_string();
    let width = made.iter().map(|it| name(it).chars().count()).max();
    let width = width.unwrap_or_default();
    let line = |it: &Made| format!("created {:<width$}  {}\n", name(it), it.note);
    made.iter().map(line).collect()
}

/// What to type now.
fn next_steps(file: &Path, router: &RouterConfig, host: &HostMatch) -> String {
    let port = router.https.addresses.first().map_or(443, SocketAddr::port);
    let port = match port {
        443 => String::new(),
        port => format!(":{port}"),
    };
    let config = match file == Path::new("router.yaml") {
        true => String::new(),
        false => format!(" --config {}", file.display()),
    };
    let name = host.to_string().replace('*', "www");
    let authority = certificates::beside(file);
    format!(
        "\nNext steps:\n  router run{config}\n  curl --cacert {} https://{name}{port}/\n",
        authority.display()
    )
}

/// Makes a folder where there is none. What root makes in a service's folder is for the service.
fn folder(place: &Path) -> anyhow::Result<()> {
    if place.is_dir() {
        return Ok(());
    }
    parent_folder(place)?;
    let make = || {
        fs::create_dir(place)?;
        // Whom the folder above belongs to may put a link in its place, and root is not to give away what that leads to.
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let made = OpenOptions::new()
            .read(true)
            .custom_flags(flags.bits())
            .open(place)?;
        give_to_folders_owner(&made, place)
    };
    make().with_context(|| format!("cannot create {}", place.display()))
}

/// Creates the missing directories above a path.
fn parent_folder(place: &Path) -> anyhow::Result<()> {
    let parent = place.parent().filter(|it| !it.as_os_str().is_empty());
    parent.map_or(Ok(()), folder)
}

/// Writes a file for its owner alone; what root makes is for the owner of the folder.
fn write_owners(place: &Path, text: &str) -> anyhow::Result<()> {
    put(Replacement::begin_owners(place), place, text)
}

/// Writes a file that not even the router has to read.
fn write_own(place: &Path, text: &str) -> anyhow::Result<()> {
    put(Replacement::begin(place, 0o600), place, text)
}

/// Writes a file that everybody may read.
fn write_public(place: &Path, text: &str) -> anyhow::Result<()> {
    put(Replacement::begin(place, 0o644), place, text)
}

fn put(begun: std::io::Result<Replacement>, place: &Path, text: &str) -> anyhow::Result<()> {
    let write = |mut begun: Replacement| {
        std::io::Write::write_all(&mut begun, text.as_bytes())?;
        begun.finish()
    };
    begun
        .and_then(write)
        .with_context(|| format!("cannot write {}", place.display()))
}

#[cfg(test)]
mod tests;
