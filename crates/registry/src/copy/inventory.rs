//! What a store holds, in numbers. Pure.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use crate::keys::Key;

/// Records by kind. What routers write by themselves (the store's name, ticket secrets) is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Inventory {
    /// Names leased to tenants.
    pub zones: usize,
    /// Tenants' tokens.
    pub tokens: usize,
    /// Tenants with traffic limits.
    pub limits: usize,
    /// Rules with a route.
    pub routes: usize,
    /// Registrars that announce.
    pub instances: usize,
    /// Names with an automatic certificate, or with a failed order.
    pub acme_names: usize,
    /// What this version does not know.
    pub others: usize,
}

/// Counts keys.
pub fn inventory<'a>(keys: impl IntoIterator<Item = &'a str>) -> Inventory {
    let (mut found, mut rules) = (Inventory::default(), BTreeSet::new());
    for key in keys {
        match Key::parse(key) {
            Some(Key::Route { host, .. }) => drop(rules.insert(host)),
            Some(Key::Instance { .. }) => found.instances += 1,
            Some(Key::Zone { .. }) => found.zones += 1,
            Some(Key::Token(_)) => found.tokens += 1,
            Some(Key::Limits(_)) => found.limits += 1,
            Some(Key::AcmeName) => found.acme_names += 1,
            Some(
                Key::Acme | Key::ClientCa | Key::Owner(_) | Key::EtcdUsers | Key::ReleasedPort(_),
            ) => {}
            None => found.others += 1,
            Some(
                Key::TicketSecrets
                | Key::TicketFresh
                | Key::StoreId
                | Key::StoreFormat
                | Key::SecretsSerial,
            ) => {}
        }
    }
    found.routes = rules.len();
    found
}

impl Inventory {
    /// Whether there is nothing that anybody would miss.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Inventory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kinds = [
            (self.zones, "zone"),
            (self.tokens, "token"),
            (self.limits, "tenant limit"),
            (self.routes, "route"),
            (self.instances, "instance"),
            (self.acme_names, "ACME name"),
            (self.others, "newer record"),
        ];
        let there = kinds.into_iter().filter(|(count, _)| *count > 0);
        let words: Vec<String> = there
            .map(|(count, one)| format!("{count} {one}{}", if count == 1 { "" } else { "s" }))
            .collect();
        match words.is_empty() {
            true => f.write_str("nothing"),
            false => f.write_str(&words.join(", ")),
        }
    }
}
