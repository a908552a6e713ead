//! Bare hosts, a router with its registry, a bundle and `cluster.yaml`, kept running. Needs root.
//!
//! - `stage playground` opens an operator's shell there; `./x playground` runs it.
//! - `stage MASTERS WORKERS [SPARE...]` is for scripts. It prints an env file that ends with `# ready`, and then reads one
//!   order from each line of its standard input until that closes. Each is answered by `# ok` or `# failed: WHY`.
//! - `stage bundle` packs the tests' bundle and prints its path.
//!
//! The hosts that `STAGE_QEMU_HOSTS` lists, separated by spaces, are virtual machines with Debian 13's kernel. They stay on.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "people and scripts read it")]

mod arguments;
mod edge;
mod orders;
mod playground;
mod script;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use harness::cluster::bundle::Bundle;
use harness::cluster::provisioned::platform;
use harness::cluster::provisioned::{Site, ZONE};
use harness::hosts::real_host::DebianRelease;
use harness::servers::pebble::Pebble;
use harness::tool::Tool;
use harness::{interrupt, program};

use arguments::{Arguments, Layout, Mode};

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (error, status) = match Arguments::parse(&words).map(run) {
        Ok(Ok(status)) => return status,
        Ok(Err(error)) => (error, 1),
        Err(error) => (error, 2),
    };
    eprintln!("error: {error:#}");
    ExitCode::from(status)
}

fn run(arguments: Arguments) -> Result<ExitCode> {
    match arguments {
        Arguments::Bundle => println!("{}", Bundle::current()?.folder().display()),
        Arguments::Send(order) => playground::send(&order)?,
        Arguments::Script(layout) => {
            let bundle = std::env::var_os("STAGE_USE_BUNDLE").map(PathBuf::from);
            with_site(&layout, bundle.as_deref(), |site, _| script::serve(site))?;
        }
        Arguments::Playground(layout, bundle) => {
            println!("Booting {}", layout.hosts().join(", "));
            return with_site(&layout, bundle.as_deref(), playground::open);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Boots the hosts, and removes everything when `action` returns. Without a bundle, the tests' own is used.
fn with_site<T>(
    layout: &Layout,
    bundle: Option<&Path>,
    action: impl FnOnce(&mut Site, Option<Pebble>) -> Result<T>,
) -> Result<T> {
    let is_root = nix::unistd::geteuid().is_root();
    ensure!(is_root, "booting hosts needs root: run this with sudo");
    interrupt::watch()?;
    // Dropped after the site, so that nobody packs the bundle again meanwhile.
    let packed;
    let bundle = match bundle {
        Some(path) => verified(path).with_context(|| format!("bundle {}", path.display()))?,
        None => {
            packed = Bundle::current()?;
            packed.folder().to_owned()
        }
    };
    let mut site = boot(&layout.hosts(), &bundle)?;
    if layout.mode != Mode::Cluster {
        site.fleet.routers.clear();
        let ca = match layout.mode {
            Mode::Platform => Some(platform::start_ca(&site)?),
            _ => edge::install_router(site.host(edge::NAME)).map(|()| None)?,
        };
        std::os::unix::fs::symlink(&bundle, site.home.join("bundle.tar"))?;
        site.write("hosts", "127.0.0.1 localhost\n")?;
        return action(&mut site, ca);
    }
    let plan = layout.plan();
    site.write_cluster(&plan)?;
    let router = site.fleet.routers[0].host.v4;
    let names = ["api", "shop-apps"].map(|it| format!("{it}-{}.{ZONE}", plan.name));
    let names = format!("127.0.0.1 localhost\n{router} {}\n", names.join(" "));
    site.write("hosts", &names)?;
    action(&mut site, None)
}

/// Boots the hosts in their order, which decides their addresses.
fn boot(hosts: &[String], bundle: &Path) -> Result<Site> {
    let listed = std::env::var("STAGE_QEMU_HOSTS").unwrap_or_default();
    let emulated = Vec::from_iter(listed.split_whitespace().map(str::to_owned));
    for name in &emulated {
        ensure!(
            hosts.contains(name),
            "STAGE_QEMU_HOSTS lists {name}, which is not one of the hosts: choose from {}",
            hosts.join(", ")
        );
    }
    let mut site = Site::start("stage", &[], bundle)?;
    for name in hosts {
        if emulated.contains(name) {
            site.add_virtual_machine(name, DebianRelease::Trixie)?;
        } else {
            site.add_host(name)?;
        }
    }
    Ok(site)
}

/// The absolute path of a bundle that the provisioner accepts.
fn verified(bundle: &Path) -> Result<PathBuf> {
    let bundle = bundle.canonicalize()?;
    Tool::new(&program::binary("provisioner")?.to_string_lossy())
        .args(["bundle", "verify"])
        .args([&bundle])
        .succeed()?;
    Ok(bundle)
}
