//! In which order records are written, and what goes. Pure.
//!
//! Routers may follow the target meanwhile, and a copy may be cut short. So zones come before what rests
//! on them, an instance's record after its routes (else a renewal would be one without them), what has a
//! time to live comes last, and older claims before newer ones.

use super::{KeyValue, LeaseId, by_lease};
use crate::keys::{ACME_ORDERS, Key, STORE_ID, TICKET_FRESH, TICKET_SECRETS};
use crate::record::TicketSecrets;
use crate::store::Revision;

/// Records that hang on the same lease, or on none.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Group<'a> {
    /// The lease that they hang on in the store that they are from.
    pub(super) lease: Option<LeaseId>,
    /// In order.
    pub(super) entries: Vec<&'a KeyValue>,
}

/// What is to be done.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan<'a> {
    /// What is written.
    pub(super) groups: Vec<Group<'a>>,
    /// Keys that are deleted.
    pub(super) removed: Vec<String>,
}

impl Group<'_> {
    /// Whether routers renew it by themselves.
    pub(super) fn is_routers_own(&self) -> bool {
        let is_own = |key: &str| key == TICKET_FRESH || key.starts_with(ACME_ORDERS);
        self.entries.iter().all(|it| is_own(&it.key))
    }
}

/// What makes a store that holds `before` hold `entries`.
///
/// A target that has a name keeps it, for routers may know it by that; so it does ticket secrets that are
/// newer, for routers may use them.
pub(super) fn plan<'a>(entries: &'a [KeyValue], before: &[KeyValue]) -> Plan<'a> {
    let in_target = |key: &str| before.iter().find(|it| it.key == key);
    let has_name = in_target(STORE_ID).is_some();
    let own = entries.iter().find(|it| it.key == TICKET_SECRETS);
    let keeps_tickets = newest_epoch(in_target(TICKET_SECRETS)) > newest_epoch(own);
    let kept = |key: &str| match Key::parse(key) {
        Some(Key::StoreId) => has_name,
        Some(Key::TicketSecrets | Key::TicketFresh) => keeps_tickets,
        _ => false,
    };
    let wanted: Vec<&KeyValue> = entries.iter().filter(|it| !kept(&it.key)).collect();
    let mut lasting: Vec<&KeyValue> = wanted
        .iter()
        .copied()
        .filter(|it| it.lease.is_none())
        .collect();
    lasting.sort_by_key(|it| order(it));
    let mut groups = vec![Group {
        lease: None,
        entries: lasting,
    }];
    let mut leased: Vec<Group<'a>> = by_lease(entries)
        .into_iter()
        .map(|(lease, mut entries)| {
            entries.retain(|it| !kept(&it.key));
            entries.sort_by_key(|it| order(it));
            Group {
                lease: Some(lease),
                entries,
            }
        })
        .filter(|group| !group.entries.is_empty())
        .collect();
    leased.sort_by_key(|group| group.entries.iter().map(|it| it.created).min());
    groups.append(&mut leased);
    let mut wanted: Vec<&str> = wanted.iter().map(|it| &*it.key).collect();
    wanted.sort_unstable();
    let removed = before.iter().map(|it| &it.key);
    let removed = removed.filter(|key| !kept(key) && wanted.binary_search(&&***key).is_err());
    Plan {
        groups,
        removed: removed.cloned().collect(),
    }
}

fn order(entry: &KeyValue) -> (u8, Revision) {
    let rank = match Key::parse(&entry.key) {
        Some(Key::StoreFormat | Key::StoreId | Key::SecretsSerial) => 0,
        Some(Key::Zone { .. } | Key::ReleasedPort(_) | Key::Limits(_) | Key::Owner(_)) => 1,
        Some(Key::Token(_)) => 2,
        None | Some(Key::Acme | Key::AcmeName | Key::ClientCa | Key::EtcdUsers) => 3,
        Some(Key::TicketSecrets | Key::TicketFresh) => 4,
        Some(Key::Route { .. }) => 5,
        Some(Key::Instance { .. }) => 6,
    };
    (rank, entry.created)
}

/// 0: there are none.
fn newest_epoch(secrets: Option<&KeyValue>) -> u64 {
    let secrets = secrets.and_then(|it| serde_json::from_slice::<TicketSecrets>(&it.value).ok());
    let newest = secrets.and_then(|it| it.epochs.last().map(|last| last.epoch));
    newest.unwrap_or(0)
}
