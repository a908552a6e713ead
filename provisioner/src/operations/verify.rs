//! Proves with a test application that a live cluster works.

use std::net::SocketAddr;
use std::path::Path;

use crate::checks::verify::{self, Check, Router};
use crate::host::environment::Environment;
use crate::host::site::Site;
use crate::model::error::Error;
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
    Ok(verify::run(&site, &wanted.stack, &router, &unreachable))
}
