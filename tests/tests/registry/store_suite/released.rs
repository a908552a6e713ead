//! What released versions have stored (`tests/released`), opened and shown as the API shows it.

use std::sync::Arc;
use std::time::SystemTime;

pub(crate) use harness::released::file;
use registry::auth::{Role, TokenSource, Tokens};
use registry::change::represent;
use registry::record::Token;
use registry::store::Listing;
use registry::view::View;
use registry_client::token::BearerToken;
use serde_json::{Value, json};

/// The commits of those that have a `holds.json`. [`crate::released`] opens the data of the later ones.
pub(crate) const ALL: [&str; 1] = ["82a4f51"];

/// Everything that was stored is there, and nothing is left out.
pub(crate) fn check(release: &str, listing: Listing) {
    let view = View::of(listing);
    assert_eq!(view.unreadable().collect::<Vec<_>>(), []);
    let holds = std::fs::read_to_string(file(release, "holds.json")).unwrap();
    let holds: Value = serde_json::from_str(&holds).unwrap();
    let now = shown(&view);
    for kind in ["routes", "zones", "instances", "tokens"] {
        let (old, now) = (
            holds[kind].as_array().unwrap(),
            now[kind].as_array().unwrap(),
        );
        assert_eq!(old.len(), now.len(), "{kind}: {now:#?}");
        for (old, now) in old.iter().zip(now) {
            assert!(is_still(old, now), "{kind}: was {old:#}, is {now:#}");
        }
    }
    let (secrets, fresh) = view.tickets();
    assert!(secrets.is_some_and(|it| !it.epochs.is_empty()) && fresh);
    assert!(view.store_id().is_some());
}

/// The same for the routes alone.
#[allow(dead_code, reason = "one of the programs with this module has files")]
pub(crate) fn check_routes(release: &str, listing: Listing) {
    let view = View::of(listing);
    assert_eq!(view.unreadable().collect::<Vec<_>>(), []);
    let holds = std::fs::read_to_string(file(release, "holds.json")).unwrap();
    let holds: Value = serde_json::from_str(&holds).unwrap();
    let (old, now) = (&holds["routes"], &shown(&view)["routes"]);
    assert!(is_still(old, now), "was {old:#}, is {now:#}");
}

/// Each token that was handed out stands for whom it stood for.
pub(crate) fn check_tokens(release: &str, store: &str, listing: Listing) {
    let tokens = Tokens::new(Arc::new(Stored(View::of(listing))), None);
    let given = std::fs::read_to_string(file(release, "tokens")).unwrap();
    let mut count = 0;
    for line in given.lines().filter(|it| it.starts_with(store)) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, whose, id, secret, ..] = words[..] else {
            panic!("{line}")
        };
        let token = BearerToken::parse(&format!("ghr_{id}_{secret}")).unwrap();
        let found = match tokens.check(&token, SystemTime::now()) {
            Ok(caller) => match caller.role {
                Role::Tenant(tenant) => tenant.to_string(),
                other @ Role::Operator(_) => panic!("{other}"),
            },
            Err(_) => "nobody".to_owned(),
        };
        assert_eq!(found, whose, "{line}");
        count += 1;
    }
    assert_eq!(count, 8, "{store}");
}

struct Stored(View);

impl TokenSource for Stored {
    fn token(&self, id: &str) -> Option<Token> {
        self.0.token(id).cloned()
    }
}

fn shown(view: &View) -> Value {
    let hosts = view.hosts_after(None, None);
    let routes: Vec<_> = hosts
        .filter_map(|host| represent(host, view.sources(host)))
        .collect();
    let zones = view.zones_after(None, None).map(|(tenant, pattern, zone)| {
        let addresses = &zone.record.addresses;
        let shared = zone.record.shared;
        json!({"tenant": tenant, "pattern": pattern.to_string(), "addresses": addresses, "shared": shared})
    });
    let instances = view.instances_after(None).map(|(tenant, instance, entry)| {
        let (hosts, ttl) = (&entry.record.hosts, entry.record.ttl);
        let credential = &entry.record.credential;
        json!({"tenant": tenant, "instance": instance, "hosts": hosts, "ttl": ttl, "credential": credential})
    });
    let mut tokens: Vec<&Token> = view.tokens_after(None).map(|(_, token)| token).collect();
    tokens.sort_by_key(|it| (&it.tenant, &it.note));
    let tokens = tokens.into_iter().map(|token| {
        let mut shown = json!({"tenant": token.tenant, "note": token.note, "scope": token.scope});
        // What is always there, and what may be.
        for (name, value) in [
            ("id", Some(0)),
            ("created", Some(token.created)),
            ("expires", token.expires),
        ] {
            if let Some(value) = value {
                shown[name] = value.into();
            }
        }
        shown
    });
    json!({
        "routes": routes,
        "zones": zones.collect::<Vec<_>>(),
        "instances": instances.collect::<Vec<_>>(),
        "tokens": tokens.collect::<Vec<_>>(),
    })
}

/// Whether all that was said is said still; there may be more.
fn is_still(old: &Value, now: &Value) -> bool {
    match (old, now) {
        (Value::String(any), now) if any == "<any>" => !now.is_null(),
        (Value::Object(old), Value::Object(_)) => {
            old.iter().all(|(name, old)| is_still(old, &now[name]))
        }
        (Value::Array(old), Value::Array(now)) => {
            old.len() == now.len() && old.iter().zip(now).all(|(old, now)| is_still(old, now))
        }
        (old, now) => old == now,
    }
}
