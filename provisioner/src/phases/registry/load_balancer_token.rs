//! A master's token for leasing TCP ports and routing them. It has no scope, which gives away nothing on a host with the CA's key.

use agent::load_balancer::TOKEN;
use agent::protocol::{NewFile, Source};
use anyhow::Result;
use registry_client::types::Token;

use super::{Held, tokens};
use crate::host::edge::Edge;
use crate::host::site::Site;
use crate::model::plan::{Known, Seen};

fn note(host: &str) -> String {
    format!("load balancer controller of {host}")
}

/// The valid tokens of a master.
pub(super) fn of<'a>(held: &'a Held, host: &str) -> impl Iterator<Item = &'a Token> + use<'a> {
    let note = note(host);
    held.tokens.iter().filter(move |it| it.note == note)
}

/// Why a master needs a new one.
pub(super) fn due(held: &Held, seen: &Seen<'_>, known: &Known) -> Option<&'static str> {
    if !seen.facts.files.contains_key(TOKEN) {
        return Some("it has no token");
    }
    match Vec::from_iter(of(held, &seen.host.name))[..] {
        [] => Some("its token has expired or was revoked"),
        [token] => tokens::due_by_age(token, known),
        _ => Some("an earlier renewal was not finished"),
    }
}

/// The controller reads its token in each round, so it needs no restart.
pub(super) fn issue(site: &Site<'_>, edge: &Edge, host: &str) -> Result<()> {
    let held = Held::of(edge, &site.spec.name)?;
    let made = tokens::create(edge, &site.spec.name, note(host), None)?;
    let file = NewFile {
        path: TOKEN.to_owned(),
        mode: 0o600,
        owner: None,
        source: Source::Text(format!("{}\n", made.token)),
    };
    site.write(host, vec![file])?;
    tokens::revoke(edge, of(&held, host))
}
