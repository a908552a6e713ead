//! The stage as scripts use it: an env file on standard output, orders on standard input.

use std::fmt::Display;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::Result;
use harness::cluster::parts::{Parts, Release};
use harness::cluster::provisioned::Site;
use harness::{interrupt, program};

use crate::orders;

/// Runs until the input closes or says `quit`, or a signal arrives.
pub(crate) fn serve(site: &mut Site) -> Result<()> {
    print_environment(site)?;
    let (sender, lines) = channel();
    // On a thread of its own: no signal interrupts a read.
    std::thread::spawn(move || {
        let mut input = std::io::stdin().lines().map_while(Result::ok);
        input.try_for_each(|line| sender.send(line))
    });
    while !interrupt::is_interrupted() {
        match lines.recv_timeout(Duration::from_millis(100)) {
            Ok(line) if line.trim() == "quit" => break,
            Ok(line) if line.trim().is_empty() => {}
            Ok(line) => println!("{}", orders::answer(site, &line)),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    Ok(())
}

fn export(name: &str, value: impl Display) {
    let value = value.to_string().replace('\'', r"'\''");
    println!("export {name}='{value}'");
}

fn print_environment(site: &Site) -> Result<()> {
    let (fleet, home) = (&site.fleet, &site.home);
    export("STAGE_PID", std::process::id());
    export("STAGE_HOME", home.display());
    export("STAGE_BUNDLE", site.bundle.display());
    export("STAGE_CA", fleet.home().join("ca.pem").display());
    export("STAGE_PARTS", Parts::get()?.root(Release::Stable).display());
    let provisioner = program::binary("provisioner")?;
    export("STAGE_PROVISIONER", provisioner.display());
    for (name, host) in [
        ("OPERATOR", &fleet.client),
        ("ROUTER", &fleet.routers[0].host),
        ("STRANGER", &site.stranger),
    ] {
        export(&format!("STAGE_{name}"), host.v4);
        export(&format!("STAGE_{name}_NET"), host.namespace.path());
    }
    for real in &site.hosts {
        export(&format!("ADDR_{}", real.host().name), real.host().v4);
    }
    for (name, path) in site.environment() {
        export(name, path.display());
    }
    println!("# ready");
    Ok(())
}
