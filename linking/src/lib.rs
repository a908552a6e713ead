//! Static linking, so that a binary starts whatever C library its host has.
//!
//! A package calls [`link_binaries_statically`] in its build script, and [`disable_nss_modules`] first in each `main`.
//!
//! `-Ctarget-feature=+crt-static` gives the same result, but a package cannot set it: it needs `RUSTFLAGS` and `--target` on
//! every `cargo install`.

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
    let output = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    let directory = PathBuf::from(output).join("static");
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
