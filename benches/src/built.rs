//! The binaries that are measured.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::RouterBench;
use crate::contender::Contender;

/// Where the contenders' binaries are.
pub(crate) struct Built {
    pub(crate) router: PathBuf,
    pub(crate) baseline: PathBuf,
    pub(crate) rival: PathBuf,
}

/// Finds the contenders' binaries. The rival is built here, so that only runs that use it wait for it.
pub(crate) fn build(bench: &RouterBench, contenders: &[Contender]) -> Result<Built> {
    let router = match contenders.contains(&Contender::Router) {
        true => router(bench.router.as_ref())?,
        false => PathBuf::new(),
    };
    let baseline = bench.baseline.as_deref().map(existing).transpose()?;
    let rival = match (contenders.contains(&Contender::Pingora), &bench.rival) {
        (true, Some(path)) => existing(path)?,
        (true, None) => cargo_build("gatehouse-bench-rival", "rival")?,
        (false, _) => PathBuf::new(),
    };
    Ok(Built {
        router,
        baseline: baseline.unwrap_or_default(),
        rival,
    })
}

/// The router that is measured: the one handed in, or the one that `./x bench` has built.
pub(crate) fn router(given: Option<&PathBuf>) -> Result<PathBuf> {
    let built = std::env::var_os("GATEHOUSE_ROUTER").map(PathBuf::from);
    let path = given.cloned().or(built);
    existing(&path.context("no router binary is given; run `./x bench`, or pass --router")?)
}

fn existing(binary: &Path) -> Result<PathBuf> {
    fs::canonicalize(binary).with_context(|| format!("binary {}", binary.display()))
}

fn cargo_build(package: &str, name: &str) -> Result<PathBuf> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args([
            "build",
            "--release",
            "--locked",
            "--package",
            package,
            "--bin",
            name,
        ])
        .status()
        .context("cargo")?;
    ensure!(status.success(), "cargo build of {name}: {status}");
    let own = std::env::current_exe().context("own path")?;
    let folder = own.parent().and_then(Path::parent).context("own folder")?;
    let path = folder.join("release").join(name);
    ensure!(
        path.is_file(),
        "{} was not built; run `./x bench router`, or pass --rival",
        path.display()
    );
    Ok(path)
}
