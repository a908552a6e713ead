//! Our own programs: where the one that is to be tested stands.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use crate::tool::Tool;

/// Names a program's binary if it is not beside the test's own: `GATEHOUSE_ROUTER`.
#[must_use]
pub fn variable(name: &str) -> String {
    format!("GATEHOUSE_{}", name.to_uppercase().replace('-', "_"))
}

/// The directory of this program's profile, such as `target/debug`, where cargo puts the binaries.
///
/// # Errors
/// If this program was not built there.
pub fn profile_directory() -> Result<PathBuf> {
    let own = std::env::current_exe()?;
    // A test is PROFILE/build/PACKAGE/HASH/out/TEST, and a binary is PROFILE/BINARY.
    let is_test = own.parent().is_some_and(|it| it.ends_with("out"));
    let profile = own.ancestors().nth(if is_test { 5 } else { 1 });
    profile
        .map(Path::to_path_buf)
        .with_context(|| format!("{} is not where cargo builds", own.display()))
}

/// The folder that cargo builds in, `target` unless somebody named another one.
///
/// # Errors
/// If this program was not built there.
pub fn build_folder() -> Result<PathBuf> {
    let mut directory = profile_directory()?;
    directory.pop();
    Ok(directory)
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
    let path = profile_directory()?.join(name);
    if !path.is_file() {
        bail!(
            "{} does not exist: build it with `cargo build --bin {name}` (or `--release`), or \
             name another binary in {variable}",
            path.display()
        );
    }
    Ok(path)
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
