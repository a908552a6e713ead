use std::time::Duration;

use tempfile::TempDir;

use super::*;
use crate::copy::{Place, fill};
use crate::store::{Embedded, Put, Store, Transaction};
use crate::view::View;

const CA: &str = "https://ca.test/directory";
const NAME: &str = "shop.example.org";
const DAY: u64 = 24 * 3600;

async fn store() -> (TempDir, Store) {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::Embedded(Embedded::open(folder.path()).await.unwrap());
    (folder, store)
}

fn keys() -> EncryptionKeys {
    EncryptionKeys::parse(EncryptionKeys::generate().unwrap().as_bytes()).unwrap()
}

fn order() -> Order {
    Order {
        tenant: "shop".to_owned(),
        renewal: false,
        challenge: None,
    }
}

fn issued(not_after: u64) -> Name {
    Name {
        certificate: Some(Certificate {
            chain: "chain".to_owned(),
            key: keys().seal(NAME, b"key").unwrap(),
            issued: 0,
            not_after,
            renew_at: 0,
            check_at: 0,
            window: None,
            ca: Ca::Primary,
            early_renewals: 0,
        }),
        ..Name::default()
    }
}

async fn put(ledger: &Ledger<'_>, name: &str, record: Name) {
    let read = ledger.read(name, &["shop"]).await.unwrap();
    let change = [Change::Name(name, record)];
    assert!(ledger.write(&read, &change).await.unwrap());
}

#[test]
fn a_key_decrypts_only_with_its_encryption_key_and_for_its_owner() {
    let [old, new] = [(); 2].map(|()| EncryptionKeys::generate().unwrap());
    let parse = |text: &str| EncryptionKeys::parse(text.as_bytes()).unwrap();
    let sealed = parse(&old).seal(NAME, b"secret").unwrap();
    assert_eq!(parse(&new).open(NAME, &sealed), Err(SealError::WrongKey));
    assert_eq!(parse(&old).open("other", &sealed), Err(SealError::WrongKey));
    let both = parse(&format!("{new}{old}"));
    assert_eq!(both.open(NAME, &sealed).unwrap(), b"secret");
    assert!(!both.is_current(NAME, &sealed));
    assert!(parse(&new).is_current(NAME, &both.seal(NAME, b"secret").unwrap()));
    for bad in ["", "\n", "abcd", &format!("{old}x")] {
        assert!(EncryptionKeys::parse(bad.as_bytes()).is_err(), "{bad}");
    }
}

#[test]
fn a_bucket_allows_a_burst_and_then_refills_evenly() {
    let rate = Rate {
        count: 3,
        period: Duration::from_secs(300),
    };
    let (mut bucket, now) = (Bucket::default(), 1000);
    for _ in 0..3 {
        assert!(bucket.available_at(rate) <= now);
        bucket.take(rate, now);
    }
    assert_eq!(bucket.available_at(rate), now + 100);
    bucket.take(rate, now + 100);
    assert_eq!(bucket.available_at(rate), now + 200);
}

#[tokio::test]
async fn one_router_gets_the_lock_of_a_name() {
    let (_folder, store) = store().await;
    let ledger = Ledger::new(&store, CA);
    let lock = async |read| ledger.lock(read, NAME, &order(), &[]).await.unwrap();
    let before = ledger.read(NAME, &["shop"]).await.unwrap();
    let first = lock(&before).await.unwrap();
    let during = ledger.read(NAME, &["shop"]).await.unwrap();
    assert!(lock(&before).await.is_none() && lock(&during).await.is_none());

    put(&ledger, NAME, issued(DAY)).await;
    ledger.unlock(first).await;
    assert!(lock(&before).await.is_none(), "it missed the certificate");
    let after = ledger.read(NAME, &["shop"]).await.unwrap();
    assert!(lock(&after).await.is_some());
}

#[tokio::test]
async fn each_ca_has_its_own_names_and_all_are_read_in_pages() {
    let (_folder, store) = store().await;
    let ledger = Ledger::new(&store, CA);
    let names: Vec<String> = (0..600).map(|it| format!("{it}.example.org")).collect();
    for some in names.chunks(100) {
        let read = ledger.read(NAME, &["shop"]).await.unwrap();
        let changes = some.iter().map(|it| Change::Name(it, Name::default()));
        let changes: Vec<_> = changes.collect();
        assert!(ledger.write(&read, &changes).await.unwrap());
    }
    assert_eq!(ledger.follow().await.unwrap().0.names.len(), 600);
    let other = Ledger::new(&store, "https://other.test/directory");
    assert!(other.follow().await.unwrap().0.names.is_empty());
}

#[tokio::test]
async fn a_record_of_a_newer_version_is_neither_replaced_nor_pruned() {
    let (_folder, store) = store().await;
    let ledger = Ledger::new(&store, CA);
    let newer = Transaction {
        puts: vec![Put {
            key: format!("{}{NAME}", Records::new(CA).keys.names),
            value: r#"{"format":2}"#.into(),
            lease: None,
        }],
        ..Transaction::default()
    };
    store.commit(&newer).await.unwrap();
    ledger.prune(100 * DAY).await.unwrap();
    let read = ledger.read(NAME, &["shop"]).await.unwrap();
    assert!(read.is_frozen(NAME));
    let written = ledger.write(&read, &[Change::Name(NAME, issued(1))]).await;
    assert!(matches!(written, Err(LedgerError::Frozen(_))));
}

#[tokio::test]
async fn names_are_pruned_a_week_after_they_expired() {
    let (_folder, store) = store().await;
    let ledger = Ledger::new(&store, CA);
    put(&ledger, "old.example.org", issued(DAY)).await;
    put(&ledger, NAME, issued(3 * DAY)).await;
    ledger.prune(9 * DAY).await.unwrap();
    let (records, _) = ledger.follow().await.unwrap();
    assert_eq!(records.names.keys().collect::<Vec<_>>(), [NAME]);
}

#[tokio::test]
async fn a_copy_carries_the_records_and_the_view_ignores_them() {
    let (folder, source) = store().await;
    let (ledger, record) = (Ledger::new(&source, CA), issued(DAY));
    put(&ledger, NAME, record.clone()).await;
    let account = Account {
        url: "https://ca.test/account/1".to_owned(),
        key: keys().seal(REGISTRATION, b"key").unwrap(),
        email: None,
    };
    let read = ledger.read(NAME, &["shop"]).await.unwrap();
    let change = [Change::Account(Some(account.clone()))];
    let lock = ledger.lock(&read, NAME, &order(), &change).await.unwrap();
    assert!(lock.is_some());
    assert_eq!(View::of(source.list().await.unwrap()).unreadable().len(), 0);
    drop(source);

    let contents = Place::Folder(folder.path().to_owned()).contents().await;
    let (_folder, target) = store().await;
    let copied = fill(&target, &contents.unwrap(), false).await.unwrap();
    assert_eq!(copied.inventory.to_string(), "1 ACME name");
    assert_eq!(copied.soonest_end, None, "nobody has to renew a lock");
    let (records, _) = Ledger::new(&target, CA).follow().await.unwrap();
    assert_eq!(*records.names[NAME], record);
    assert_eq!(records.account, Some(account));
}

#[test]
fn a_name_from_43e6068_is_read_whole_and_written_back_unchanged() {
    let stored = concat!(
        r#"{"certificate":{"chain":"c","key":"k","issued":1,"not_after":9,"renew_at":6,"#,
        r#""check_at":2,"window":[5,7]},"#,
        r#""failure":{"count":1,"at":6,"error":"e","retry_at":7,"rate_limited":true}}"#,
    );
    let name: Name = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&name).unwrap(), stored);
}

#[tokio::test]
async fn an_unfinished_order_and_a_pause_are_stored_and_not_pruned() {
    let (_folder, store) = store().await;
    let (ledger, mut record) = (Ledger::new(&store, CA), Name::default());
    let order = PendingOrder {
        url: "order".to_owned(),
        account: "account".to_owned(),
        key: keys().seal(NAME, b"key").unwrap(),
        created: 99 * DAY,
        attempts: 1,
        not_found: 0,
        charge: Some(Charge::NewOrder),
        challenge: None,
    };
    record.pending.insert(Ca::Fallback, order);
    let pause = Delay {
        count: 0,
        since: 1,
        at: 1,
        until: 2,
        error: "busy".to_owned(),
    };
    let pauses = Delays::from([(Ca::Primary, pause)]);
    let read = ledger.read(NAME, &["shop"]).await.unwrap();
    let changes = [
        Change::Name(NAME, record.clone()),
        Change::Pauses(pauses.clone()),
    ];
    assert!(ledger.write(&read, &changes).await.unwrap());
    ledger.prune(100 * DAY).await.unwrap();
    let read = ledger.read(NAME, &["shop"]).await.unwrap();
    assert_eq!((read.name(NAME), read.pauses), (record, pauses));
}
