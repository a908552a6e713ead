//! How the binaries are linked: statically, so that they start whatever C library their host has.
//!
//! A package calls [`link_binaries_statically`] in its build script, and [`disable_nss_modules`] first in each `main`.
//!
//! `-Ctarget-feature=+crt-static` gives the same result, but a package cannot set it: it needs `RUSTFLAGS` and `--target` on
//! every `cargo install`.

pub mod release;

use std::path::PathBuf;
use std::{env, fs, io};

/// Makes the package's binaries static, position-independent executables. Examples and integration tests stay dynamic.
///
/// # Errors
/// If `OUT_DIR` is not set or not writable.
#[expect(clippy::print_stdout, reason = "cargo reads a build script's output")]
pub fn link_binaries_statically() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let has = |name, value| env::var(name).is_ok_and(|it| it.split(',').any(|it| it == value));
    if !has("CARGO_CFG_TARGET_ENV", "gnu") || has("CARGO_CFG_TARGET_FEATURE", "crt-static") {
        return Ok(());
    }
    let directory = output("static")?;
    fs::create_dir_all(&directory)?;
    // rustc asks for these shared libraries. The linker first finds scripts of the same names, which lead to the archives.
    for name in ["dl", "m", "pthread", "rt", "util"] {
        fs::write(
            directory.join(format!("lib{name}.so")),
            format!("INPUT(-l:lib{name}.a)\n"),
        )?;
    }
    for name in ["libc.so", "libgcc_s.so"] {
        fs::write(directory.join(name), "GROUP(-l:libc.a -lgcc_eh -lgcc)\n")?;
    }
    println!("cargo::rustc-link-arg-bins=-static-pie");
    println!("cargo::rustc-link-arg-bins=-L{}", directory.display());
    Ok(())
}

/// In an optimized build, places the functions whose symbols start with these patterns, one per line, next to each other.
///
/// The kernel maps at least 64 KiB of a binary per page fault, so a few scattered functions make most of it resident.
///
/// # Errors
/// If `OUT_DIR` is not set or not writable.
#[expect(clippy::print_stdout, reason = "cargo reads a build script's output")]
pub fn group_functions(patterns: &str) -> io::Result<()> {
    let value = |name| env::var(name).unwrap_or_default();
    // GNU ld and lld read the script. mold and gold do not.
    let has_custom_linker =
        !value("RUSTC_LINKER").is_empty() || value("CARGO_ENCODED_RUSTFLAGS").contains("link");
    if value("OPT_LEVEL") != "3" || has_custom_linker {
        return Ok(());
    }
    // One statement for each pattern: GNU ld indexes statements by their prefix, and is very slow otherwise.
    let sections = patterns
        .lines()
        .map(|it| format!("*(.text.{it}*) *(.text.unlikely.{it}*)"));
    let sections = Vec::from_iter(sections).join("\n");
    let script = output("hot.ld")?;
    fs::write(
        &script,
        format!("SECTIONS {{ .text.hot : {{ {sections} }} }} INSERT BEFORE .text;\n"),
    )?;
    println!("cargo::rustc-link-arg-bins=-T{}", script.display());
    Ok(())
}

fn output(name: &str) -> io::Result<PathBuf> {
    let directory = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    Ok(PathBuf::from(directory).join(name))
}

/// Looks up users and groups only in `/etc`, and host names only in `/etc/hosts` and DNS.
///
/// glibc has these sources built in since 2.34. For any other in `nsswitch.conf`, such as Debian's default `systemd`, it would
/// load a module and with it the host's C library, which can crash a static binary.
pub fn disable_nss_modules() {
    #[cfg(target_env = "gnu")]
    for (database, sources) in [
        (c"passwd", c"files"),
        (c"group", c"files"),
        (c"initgroups", c"files"),
        (c"hosts", c"files dns"),
    ] {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: the declaration is that of <nss.h>, and both arguments are static, NUL-terminated strings.
        let status = unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
        assert_eq!(status, 0, "glibc has the database {database:?}");
    }
}
