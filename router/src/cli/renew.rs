//! `router renew`.

use anyhow::bail;
use clap::Args;
use config::route::HostMatch;
use daemon::output;

use super::{FAILED, OK};
use crate::start::{RequestError, request_renewal};

#[derive(Debug, Args)]
pub(super) struct RenewArgs {
    /// A route's host, or an entry of `acme.dns.names`
    #[arg(required = true, value_name = "NAME", value_parser = HostMatch::parse)]
    names: Vec<HostMatch>,
    /// The router's process ID; required only if several routers are running
    #[arg(long)]
    pid: Option<u32>,
}

pub(super) fn renew(args: &RenewArgs) -> anyhow::Result<u8> {
    let mut code = OK;
    for name in &args.names {
        match request_renewal(args.pid, &name.to_string()) {
            Ok(Ok(last_error)) => {
                let note = last_error.map_or_else(String::new, |it| format!(" (last error: {it})"));
                output::print(&format!("{name}: renewal requested{note}\n"))?;
            }
            Ok(Err(reason)) => {
                output::fail("router", &format!("cannot renew {name}: {reason}"));
                code = FAILED;
            }
            Err(RequestError::NotFound) => {
                bail!("found no running router: run this command on a router's host")
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(code)
}
