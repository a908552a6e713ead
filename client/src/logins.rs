//! The sessions that this user has, one for each broker.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::api::server_url;
use crate::{ca, files, tokens};

const FILE: &str = "logins.json";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Logins {
    /// The broker of the last login.
    current: Option<String>,
    servers: BTreeMap<String, Login>,
}

/// A logout removes only the token, so that the next login needs no options.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) token: Option<String>,
    /// The default account.
    pub(crate) account: Option<String>,
    /// PEM.
    pub(crate) ca: Option<String>,
}

/// The login for a broker, or for the current one.
pub(crate) fn find(server: Option<&str>) -> Result<(Url, Login)> {
    let logins: Logins = files::load(FILE)?;
    let server = server.or(logins.current.as_deref());
    let server = server_url(server.context("no broker is known: run `gatehouse login URL`")?)?;
    let login = logins.servers.get(server.as_str()).cloned();
    Ok((server, login.unwrap_or_default()))
}

/// Also forgets the kubectl tokens of the session before.
pub(crate) fn save(server: &Url, login: Login) -> Result<()> {
    files::update(
        FILE,
        || files::load(FILE),
        |logins: &mut Logins| {
            if login.token.is_some() {
                logins.current = Some(server.to_string());
            }
            logins.servers.insert(server.to_string(), login);
            // Version 0.2.0 saved the whole file of `--ca`, with any private key in it.
            let bundles = logins
                .servers
                .values_mut()
                .filter_map(|login| login.ca.as_mut());
            bundles.for_each(ca::keep_only_certificates);
        },
    )?;
    tokens::forget(server.as_str())
}
