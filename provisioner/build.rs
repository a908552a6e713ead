//! Prepares what the provisioner embeds: `probe/` as a static binary, which it turns into an image, and the files of `openstack/`.

use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    linking::link_binaries_statically()?;
    list_openstack_provider()?;
    compile_probe()
}

/// Writes an array of each Python file's name and text.
fn list_openstack_provider() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=openstack");
    let mut names = Vec::new();
    for entry in fs::read_dir("openstack")? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| Path::new(name).extension().is_some_and(|it| it == "py"));
    names.sort();
    let mut entries = String::new();
    for name in names {
        let path = format!("/openstack/{name}");
        writeln!(
            entries,
            "({name:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),"
        )?;
    }
    let list = Path::new(&env::var("OUT_DIR")?).join("openstack.rs");
    Ok(fs::write(list, format!("&[{entries}]"))?)
}

fn compile_probe() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=probe/src");
    let mut rustc = Command::new(env::var("RUSTC")?);
    rustc.args([
        "probe/src/main.rs",
        "--edition=2024",
        "--target",
        &env::var("TARGET")?,
    ]);
    rustc.args([
        "-Ctarget-feature=+crt-static",
        "-Cpanic=abort",
        "-Cstrip=symbols",
    ]);
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    rustc
        .arg("-o")
        .arg(Path::new(&env::var("OUT_DIR")?).join("probe"));
    if !rustc.status()?.success() {
        return Err("cannot link the probe statically: install libc6-dev".into());
    }
    Ok(())
}
