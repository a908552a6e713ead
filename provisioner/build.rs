//! Compiles `probe/` as a static binary, which the provisioner embeds and turns into an image.

use std::env;
use std::error::Error;
use std::path::Path;
use std::process::Command;

fn main() -> Result<(), Box<dyn Error>> {
    linking::link_binaries_statically()?;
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
