//! Our own programs: where the one that is to be tested stands.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::tool::Tool;

/// Names a program's binary if it is not beside the test's own: `GATEHOUSE_ROUTER`.
#[must_use]
pub fn variable(name: &str) -> String {
    format!("GATEHOUSE_{}", name.to_uppercase().replace('-', "_"))
}

/// The folder that cargo builds in, `target` unless somebody named another one.
///
/// # Errors
/// If this program was not built there.
pub fn build_folder() -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    // target/debug/deps/TEST or target/release/demo
    let profile = own.ancestors().skip(1).find(|it| !it.ends_with("deps"));
    let folder = profile.and_then(Path::parent);
    folder
        .map(Path::to_path_buf)
        .with_context(|| format!("{} is not where cargo builds", own.display()))
}

/// Where a program of ours is.
///
/// # Errors
/// If it has not been built.
pub fn binary(name: &str) -> Result<PathBuf> {
    let variable = variable(name);
    if let Some(path) = std::env::var_os(&variable) {
        let path = PathBuf::from(path);
        if !path.is_file() {
            bail!("{variable} names {}, which is no file", path.display());
        }
        return Ok(path);
    }
    let own = std::env::current_exe()?;
    // target/debug/deps/TEST or target/release/demo: the program stands in the same profile.
    let found = own
        .ancestors()
        .skip(1)
        .take(2)
        .map(|it| it.join(name))
        .find(|it| it.is_file());
    found.with_context(|| {
        format!(
            "there is no {name} beside {}: build it with `cargo build -p {name}` (or \
             `--release`), or name one in {variable}",
            own.display()
        )
    })
}

/// Whether a binary names neither an interpreter nor a shared library.
///
/// # Errors
/// If it is not an ELF file.
pub fn is_static(binary: &Path) -> Result<bool> {
    let readelf = Tool::new("readelf").args(["--program-headers", "--dynamic"]);
    let headers = readelf.args([binary]).succeed()?;
    Ok(!headers.contains("INTERP") && !headers.contains("(NEEDED)"))
}
