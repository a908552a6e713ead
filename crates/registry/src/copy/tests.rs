//! From one embedded store to another; etcd's side runs on a real one (`tests/tests/registry/etcd_store.rs`).

use tempfile::TempDir;

use super::*;
use crate::keys::{STORE_ID, TICKET_FRESH, TICKET_SECRETS};
use crate::store::{Listing, Revision};

const ROUTE: &str = r#"{"endpoints":["10.0.0.1:1"]}"#;

fn secrets(epoch: u64) -> String {
    format!(r#"{{"epochs":[{{"epoch":{epoch},"secret":"{epoch}"}}]}}"#)
}

async fn put(store: &Store, entries: &[(&str, &str)], ttl: Option<u64>) {
    let lease = match ttl {
        Some(seconds) => Some(store.grant(Duration::from_secs(seconds)).await.unwrap()),
        None => None,
    };
    let puts = entries.iter().map(|(key, value)| Put {
        key: (*key).to_owned(),
        value: (*value).to_owned().into(),
        lease,
    });
    let change = Transaction {
        puts: puts.collect(),
        ..Transaction::default()
    };
    let done = store.commit(&change).await.unwrap();
    assert!(matches!(done, Committed::Done(_)));
}

/// One of everything.
async fn filled() -> (TempDir, Place) {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().to_owned());
    let store = place.open().await.unwrap();
    let lasting = [
        ("route/gro.x.a/acme/@api", ROUTE),
        ("zone/acme/gro.x.*", r#"{"addresses":["10.0.0.0/8"]}"#),
        ("token/1", "{}"),
        ("quota/acme", "of a newer version"),
        (STORE_ID, "from"),
        (TICKET_SECRETS, &secrets(7)),
    ];
    put(&store, &lasting, None).await;
    put(&store, &[(TICKET_FRESH, "")], Some(3)).await;
    let announced = [
        ("instance/acme/w1", "{}"),
        ("route/gro.x.b/acme/w1", ROUTE),
        ("route/gro.x.a/acme/w1", ROUTE),
    ];
    put(&store, &announced, Some(60)).await;
    (folder, place)
}

fn pairs(listing: &Listing) -> Vec<(&str, &[u8], bool)> {
    let entries = listing.entries.iter();
    entries
        .map(|it| (&*it.key, &*it.value, it.lease.is_some()))
        .collect()
}

async fn read(place: &Place) -> Listing {
    place.open().await.unwrap().list().await.unwrap()
}

#[tokio::test]
async fn everything_is_carried_over_and_stays_where_it_was() {
    let (_from, from) = filled().await;
    let contents = from.contents().await.unwrap();
    assert_eq!(from.contents().await.unwrap(), contents);
    let folder = tempfile::tempdir().unwrap();
    let to = Place::Folder(folder.path().to_owned());
    let target = to.open().await.unwrap();
    let copied = fill(&target, &contents, false).await.unwrap();
    let told = copied.inventory.to_string();
    assert_eq!(
        told,
        "1 zone, 1 token, 2 routes, 1 instance, 1 newer record"
    );
    assert_eq!(copied.soonest_end, Some(Duration::from_secs(60)));
    let there = target.list().await.unwrap();
    drop(target);
    assert_eq!(pairs(&there), pairs(&read(&from).await));
    // On one lease again, whose time is the old one's.
    let leases = |contents: &Contents| {
        let mut times: Vec<Duration> = contents.leases.values().copied().collect();
        times.sort();
        times
    };
    assert_eq!(leases(&to.contents().await.unwrap()), leases(&contents));
    // And back: what it came from holds something.
    let back = to.contents().await.unwrap();
    let target = from.open().await.unwrap();
    let refused = fill(&target, &back, false).await.unwrap_err();
    assert!(matches!(refused, CopyError::Occupied(_)), "{refused}");
    let copied = fill(&target, &back, true).await.unwrap();
    assert_eq!(copied.removed, 0);
    assert_eq!(pairs(&target.list().await.unwrap()), pairs(&there));
}

#[tokio::test]
async fn a_target_keeps_what_routers_know_it_by_and_nothing_else() {
    let (_from, from) = filled().await;
    let contents = from.contents().await.unwrap();
    for (epoch, kept) in [(3, 7), (9, 9)] {
        let folder = tempfile::tempdir().unwrap();
        let to = Place::Folder(folder.path().to_owned());
        let target = to.open().await.unwrap();
        // What a router writes by itself is no reason to refuse.
        let own = [(STORE_ID, "to"), (TICKET_SECRETS, &*secrets(epoch))];
        put(&target, &own, None).await;
        fill(&target, &contents, false).await.unwrap();
        let value = |listing: &Listing, key: &str| {
            let found = listing.entries.iter().find(|it| it.key == key);
            String::from_utf8(found.unwrap().value.to_vec()).unwrap()
        };
        let listing = target.list().await.unwrap();
        assert_eq!(value(&listing, STORE_ID), "to");
        assert_eq!(value(&listing, TICKET_SECRETS), secrets(kept));
        put(
            &target,
            &[("zone/gone/gro.x.y", "{}"), ("token/2", "{}")],
            None,
        )
        .await;
        let copied = fill(&target, &contents, true).await.unwrap();
        assert_eq!(copied.removed, 2);
        assert_eq!(pairs(&target.list().await.unwrap()), pairs(&listing));
    }
}

#[tokio::test]
async fn nothing_is_not_carried_over_and_nothing_is_made_to_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let place = Place::Folder(folder.path().to_owned());
    let missing = place.contents().await.unwrap_err();
    assert!(matches!(missing, CopyError::Missing(_)), "{missing}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    let target = place.open().await.unwrap();
    let own = [(STORE_ID, "x"), (TICKET_SECRETS, &*secrets(1))];
    put(&target, &own, None).await;
    drop(target);
    let contents = place.contents().await.unwrap();
    let (_to, to) = filled().await;
    let before = read(&to).await;
    let target = to.open().await.unwrap();
    let empty = fill(&target, &contents, true).await.unwrap_err();
    assert!(matches!(empty, CopyError::Empty), "{empty}");
    assert_eq!(target.list().await.unwrap(), before);
    // Nor what a newer version keeps in a way of its own.
    put(&target, &[(STORE_FORMAT, "2")], None).await;
    let newer = target.list().await.unwrap().entries;
    let contents = Contents {
        entries: newer,
        ..Contents::default()
    };
    let empty = tempfile::tempdir().unwrap();
    let other = Place::Folder(empty.path().to_owned()).open().await.unwrap();
    for (target, contents) in [(&other, &contents), (&target, &contents)] {
        let refused = fill(target, contents, true).await.unwrap_err();
        assert!(matches!(refused, CopyError::Newer), "{refused}");
    }
}

#[tokio::test]
async fn more_than_a_store_takes_at_once_is_written_in_parts() {
    let folder = tempfile::tempdir().unwrap();
    let target = Place::Folder(folder.path().to_owned())
        .open()
        .await
        .unwrap();
    let entry = |key: String, lease: i64, bytes: usize| KeyValue {
        key,
        value: vec![b'x'; bytes].into(),
        created: Revision(1),
        modified: Revision(1),
        lease: (lease > 0).then_some(LeaseId(lease)),
    };
    let lasting = (0..500).map(|it| entry(format!("token/{it:03}"), 0, 10));
    let large = (0..40).map(|it| entry(format!("other/{it}"), 0, 100_000));
    let leased = (0..300).map(|it| entry(format!("instance/acme/{it:03}"), 1 + it % 100, 10));
    let contents = Contents {
        entries: lasting.chain(large).chain(leased).collect(),
        leases: (1..=100)
            .map(|it| (LeaseId(it), Duration::from_secs(60)))
            .collect(),
    };
    fill(&target, &contents, false).await.unwrap();
    let there = target.list().await.unwrap().entries;
    assert_eq!(there.len(), contents.entries.len());
    let leases: BTreeSet<_> = there.iter().filter_map(|it| it.lease).collect();
    assert_eq!(leases.len(), 100);
}
