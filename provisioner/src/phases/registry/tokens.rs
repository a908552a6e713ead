//! A host's token is replaced without losing its routes: write the new one, restart the registrar, see it announce with the new
//! one, and only then revoke the old one.

use std::collections::BTreeSet;
use std::time::Duration;

use agent::facts::FileFact;
use agent::protocol::{NewFile, Request, Source, UnitAction};
use anyhow::{Result, bail};
use config::net::IpRange;
use registry_client::types::{NewToken, Scope, Token, TokenSpec};

use super::Held;
use crate::host::edge::Edge;
use crate::host::site::Site;
use crate::model::pki;
use crate::model::plan::{Known, Seen};
use crate::model::render::registrar;

/// How long a restarted registrar may take to announce.
const ANNOUNCEMENT: Duration = Duration::from_secs(30);

fn note(host: &str) -> String {
    format!("registrar of {host}")
}

/// The hosts that have valid tokens.
pub(super) fn hosts(held: &Held) -> BTreeSet<&str> {
    let prefix = note("");
    let hosts = held
        .tokens
        .iter()
        .filter_map(|it| it.note.strip_prefix(&prefix));
    hosts.collect()
}

/// The valid tokens of a host.
pub(super) fn of<'a>(held: &'a Held, host: &str) -> impl Iterator<Item = &'a Token> + use<'a> {
    let note = note(host);
    held.tokens.iter().filter(move |it| it.note == note)
}

fn is_in_use(held: &Held, token: &Token) -> bool {
    let mut instances = held.instances.iter();
    instances.any(|it| it.credential.strip_prefix("token:") == Some(&token.id))
}

/// Why a host needs a new token.
pub(super) fn due(held: &Held, seen: &Seen<'_>, known: &Known) -> Option<&'static str> {
    let sum = |path| match seen.facts.files.get(path) {
        Some(FileFact::File { sha256, .. }) => Some(sha256),
        _ => None,
    };
    let Some(stored) = sum(registrar::TOKEN) else {
        return Some("it has no token");
    };
    let token = match of(held, &seen.host.name).collect::<Vec<_>>()[..] {
        [] => return Some("its token has expired or was revoked"),
        [token] => token,
        _ => return Some("an earlier renewal was not finished"),
    };
    let here = IpRange::single(seen.host.address);
    if sum(registrar::TOKEN_IN_USE).is_some_and(|it| it != stored) {
        Some("its registrar runs with another token")
    } else if !token
        .scope
        .as_ref()
        .is_some_and(|it| it.addresses.contains(&here))
    {
        Some("its token is for another address")
    } else {
        due_by_age(token, known)
    }
}

pub(super) fn due_by_age(token: &Token, known: &Known) -> Option<&'static str> {
    let expires = token.expires.and_then(|it| i64::try_from(it).ok());
    if expires.is_some_and(|it| it - known.now <= pki::RENEWED_BEFORE) {
        Some("two thirds of its token's lifetime have passed")
    } else if token.renewable == Some(false) {
        Some("the route registry does not renew its token")
    } else {
        // A renewal by the registry keeps the secret, so the expiry does not tell its age.
        let created = token.created.cast_signed();
        (expires.is_some() && known.renews_early(created + pki::LIFETIME))
            .then_some("its token is renewed early")
    }
}

/// Creates a token that the registry renews for as long as its host uses it.
pub(super) fn create(
    edge: &Edge,
    tenant: &str,
    note: String,
    scope: Option<Scope>,
) -> Result<NewToken> {
    let spec = TokenSpec {
        tenant: tenant.to_owned(),
        note,
        expires_in: Some(pki::LIFETIME.try_into()?),
        renewable: true,
        scope,
    };
    edge.ask(async |client| client.create_token(&spec).await)
}

/// Writes a new token. Of the older ones, only the one that the host announces with stays valid.
pub(super) fn issue(site: &Site<'_>, edge: &Edge, host: &str) -> Result<()> {
    let tenant = &site.spec.name;
    let scope = Scope {
        instance: Some(host.to_owned()),
        patterns: Vec::new(),
        addresses: vec![IpRange::single(site.host(host)?.address)],
    };
    let held = Held::of(edge, tenant)?;
    let made = create(edge, tenant, note(host), Some(scope))?;
    let file = NewFile {
        path: registrar::TOKEN.to_owned(),
        mode: 0o600,
        owner: None,
        source: Source::Text(format!("{}\n", made.token)),
    };
    site.write(host, vec![file])?;
    revoke(edge, of(&held, host).filter(|it| !is_in_use(&held, it)))
}

/// Restarts the registrar, and revokes the old token once nothing is announced with it.
pub(super) fn switch(site: &Site<'_>, edge: &Edge, host: &str) -> Result<()> {
    let tenant = &site.spec.name;
    site.try_run(host, registrar::kill(), "", ANNOUNCEMENT.as_secs())?;
    let (name, action) = (registrar::UNIT.to_owned(), UnitAction::Restart);
    site.call(host, Request::Unit { name, action })?;
    let held = Held::of(edge, tenant)?;
    let mut old: Vec<&Token> = of(&held, host).collect();
    old.sort_by_key(|it| it.created);
    old.pop();
    let has_switched = || {
        let now = Held::of(edge, tenant)?;
        Ok(!old.iter().any(|it| is_in_use(&now, it)))
    };
    if !site
        .poll(host, "the registrar to use its new token", ANNOUNCEMENT)
        .until(has_switched)?
    {
        bail!(
            "the registrar does not announce with its new token, so the old one stays valid: see `journalctl -u {}` on the host",
            registrar::UNIT
        );
    }
    revoke(edge, old.into_iter())
}

pub(super) fn revoke<'a>(edge: &Edge, mut tokens: impl Iterator<Item = &'a Token>) -> Result<()> {
    tokens.try_for_each(|token| {
        edge.ask(async |client| client.revoke_token(&token.id, false).await)
            .map(drop)
    })
}

#[cfg(test)]
mod tests {
    use agent::facts::Facts;
    use config::roles::Role;

    use super::*;
    use crate::model::plan::tests::spec;

    /// Why h11 needs a token on a day after `tokens` were issued, given the tokens on its disk and in its registrar.
    fn reason(
        tokens: usize,
        day: i64,
        [stored, running]: [&str; 2],
        renew_before: Option<i64>,
    ) -> Option<&'static str> {
        let spec = spec(&[1], &[11]);
        let host = &spec.workers[0];
        let token = Token {
            id: String::new(),
            tenant: "acme".to_owned(),
            note: note("h11"),
            created: 0,
            expires: pki::LIFETIME.try_into().ok(),
            renewable: Some(true),
            scope: Some(Scope {
                addresses: vec![IpRange::single(host.address)],
                ..Scope::default()
            }),
        };
        let held = Held {
            tokens: vec![token; tokens],
            ..Held::default()
        };
        let mut facts = Facts::default();
        for (path, sum) in [
            (registrar::TOKEN, stored),
            (registrar::TOKEN_IN_USE, running),
        ] {
            let file = FileFact::File {
                sha256: sum.to_owned(),
                mode: 0o600,
                owner: "root".to_owned(),
            };
            facts.files.insert(path.to_owned(), file);
        }
        let known = Known {
            now: day * pki::DAY,
            renew_before,
            ..Known::default()
        };
        let (role, facts) = (Role::Worker, &facts);
        due(&held, &Seen { role, host, facts }, &known)
    }

    #[test]
    fn a_token_is_renewed_after_two_thirds_of_its_lifetime_or_on_request() {
        assert_eq!(reason(1, 243, ["a", "a"], None), None);
        assert!(reason(1, 244, ["a", "a"], None).is_some());
        assert!(reason(0, 400, ["a", "a"], None).is_some());
        assert!(reason(1, 2, ["a", "a"], Some(pki::DAY)).is_some());
        assert_eq!(reason(1, 0, ["a", "a"], Some(0)), None);
    }

    #[test]
    fn a_token_that_the_registry_has_renewed_is_replaced_only_on_request() {
        let token = |renewable| Token {
            id: String::new(),
            tenant: "acme".to_owned(),
            note: note("h11"),
            created: 0,
            expires: (640 * pki::DAY).try_into().ok(),
            renewable,
            scope: None,
        };
        let known = |renew_before| Known {
            now: 300 * pki::DAY,
            renew_before,
            ..Known::default()
        };
        assert_eq!(due_by_age(&token(Some(true)), &known(None)), None);
        assert!(due_by_age(&token(Some(true)), &known(Some(pki::DAY))).is_some());
        assert_eq!(due_by_age(&token(None), &known(None)), None);
        assert!(due_by_age(&token(Some(false)), &known(None)).is_some());
    }

    #[test]
    fn a_renewal_that_was_cut_off_is_repeated() {
        assert!(reason(2, 1, ["a", "a"], None).is_some());
        assert!(reason(1, 1, ["b", "a"], None).is_some());
    }
}
