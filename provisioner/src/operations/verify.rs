//! Proves with a test application that a live cluster works.

use std::net::SocketAddr;
use std::path::Path;

use crate::checks::verify::{self, Check, Router};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
use crate::model::stack::Stack;
use crate::model::state::mutual_tls;
use crate::phases::{ingress, network_policy, record};
use crate::planning::survey::Wanted;

/// Options of [`verify`](fn@verify).
#[derive(Clone, Copy, Debug, Default)]
pub struct VerifyOptions<'a> {
    /// The router to test through. Default: the one that the API's name resolves to, or else those of the spec.
    pub router: Option<SocketAddr>,
    /// A PEM file with the CA of the router's certificate. Default: `registry.ca`.
    pub ca: Option<&'a Path>,
}

/// Deploys the test application, runs every check, and removes the application.
///
/// # Errors
/// The CA cannot be read, or a host is locked. A failed check is a result, not an error.
pub fn verify(
    wanted: &Wanted,
    options: VerifyOptions<'_>,
    environment: &Environment<'_>,
) -> Result<Vec<Check>, Error> {
    let router = Router::new(&wanted.spec, options.router, options.ca).map_err(Error::invalid)?;
    let (mut site, unreachable) = Site::reach(&wanted.spec, None, environment)?;
    site.lock("verify", false)?;
    environment.notice("Deploying a test application; this takes about a minute.");
    Ok(verify::run(
        &site,
        &recorded_stack(wanted, &site),
        &router,
        &unreachable,
    ))
}

/// The stack with the settings that the masters record. It needs neither the route registry nor a worker.
fn recorded_stack(wanted: &Wanted, site: &Site<'_>) -> Stack {
    let records = site.masters().find_map(|it| record::read(site, it)?.ok());
    let mutual_tls = site.masters().find_map(|it| {
        serde_json::from_str(&site.run(it, &["cat", mutual_tls::RECORD], "").ok()?).ok()
    });
    Stack {
        network_policy: network_policy::is_enabled(&wanted.spec, records.as_ref()),
        mutual_tls: mutual_tls.unwrap_or_default(),
        ..wanted.stack_of(ingress::ask_current(site).ok().flatten())
    }
}
