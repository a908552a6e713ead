mod orders;
mod owners;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use config::route::HostMatch;
use config::router::AcmeLimits;
use proptest::prelude::*;
use registry::acme::{Ca, Certificate, Change, EncryptionKeys, Failure, Name, Order, Records};

use super::client::retry_after;
use super::error::AcmeError;
use super::outcome::Claim;
use super::renewal_info::window;
use super::schedule::{Job, Rules, Step};
use super::timing::{Advice, advise, renew_at, retry_at, retry_since};
use super::wanted::Wanted;
use crate::control::build::build_once;
use crate::control::tests::Files;
use crate::tls::Cache;

const NOW: u64 = 1_800_000_000;
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

fn rules() -> Rules {
    let limits = AcmeLimits {
        orders_per_owner: None,
        orders_per_tenant: 3,
        certificates_per_tenant: 2,
        new_orders: 5,
    };
    Rules::new(limits, 0)
}

fn wanted(tenant: &str, number: usize) -> Wanted {
    Wanted {
        name: format!("n{number}.{tenant}.test"),
        tenant: tenant.into(),
        owner: None,
        served: None,
    }
}

/// A 90-day certificate.
fn certificate(issued: u64) -> Certificate {
    let keys = EncryptionKeys::parse(&[b'1'; 64]).unwrap();
    Certificate {
        chain: String::new(),
        key: keys.seal("", b"").unwrap(),
        issued,
        not_after: issued + 90 * DAY,
        renew_at: issued + 60 * DAY,
        check_at: u64::MAX,
        window: None,
        ca: Ca::Primary,
        early_renewals: 0,
    }
}

fn failure(count: u32, retry_at: u64) -> Failure {
    Failure {
        count,
        at: NOW - 1,
        error: String::new(),
        retry_at,
        rate_limited: false,
    }
}

fn set(
    records: &mut Records,
    of: &Wanted,
    certificate: Option<Certificate>,
    failure: Option<Failure>,
) {
    let name = Name {
        certificate,
        failure,
        ..Name::default()
    };
    records.names.insert(of.name.clone(), Arc::new(name));
}

fn make_due(records: &mut Records, wanted: &Wanted) {
    set(records, wanted, Some(certificate(NOW - 61 * DAY)), None);
}

pub(super) fn write<'a>(records: &mut Records, changes: impl IntoIterator<Item = Change<'a>>) {
    for change in changes {
        match change {
            Change::Name(name, it) => drop(records.names.insert(name.to_owned(), Arc::new(it))),
            Change::Budget(tenant, it) => drop(records.budgets.insert(tenant.to_owned(), it)),
            Change::Pauses(it) => records.pauses = it,
            Change::Account(it) => records.account = it,
        }
    }
}

fn claim<'a>(records: &mut Records, wanted: &'a Wanted, now: u64) -> Claim<'a> {
    let (claim, charges) = Claim::new(&rules(), wanted, records, now).unwrap();
    write(records, charges);
    claim
}

/// Starts orders for one name until a limit is reached; returns how many, and the limit.
fn exhaust(records: &mut Records, wanted: &Wanted) -> (usize, &'static str) {
    for count in 0..100 {
        match rules().step(wanted, records, NOW) {
            Step::Order(..) => drop(claim(records, wanted, NOW)),
            Step::Limited(limit, _) => return (count, limit),
            other => panic!("{other:?}"),
        }
    }
    panic!("no limit");
}

#[test]
fn new_names_use_up_neither_renewals_nor_other_tenants_orders() {
    let mut records = Records::default();
    assert_eq!(
        exhaust(&mut records, &wanted("a", 0)),
        (3, "orders_per_tenant")
    );
    assert_eq!(exhaust(&mut records, &wanted("b", 0)), (2, "new_orders"));
    for tenant in ["a", "b"] {
        make_due(&mut records, &wanted(tenant, 1));
        assert_eq!(
            exhaust(&mut records, &wanted(tenant, 1)),
            (3, "orders_per_tenant")
        );
    }
    let later = rules().step(&wanted("a", 0), &records, NOW + HOUR);
    assert_eq!(later, Step::Order(Job::First, Ca::Primary));
}

#[test]
fn renewals_start_while_new_names_fill_every_slot() {
    let mut records = Records::default();
    let mut names: Vec<_> = (0..100)
        .map(|it| wanted(&format!("t{}", it % 20), it))
        .collect();
    let first = rules().plan(&names, &records, &BTreeMap::new(), NOW).jobs;
    let running: BTreeMap<_, _> = first.into_iter().map(|(job, it)| (it, job)).collect();
    let mut tenants: Vec<_> = running.keys().map(|it| Arc::clone(&it.tenant)).collect();
    tenants.sort();
    tenants.dedup();
    assert_eq!((running.len(), tenants.len()), (8, 8));

    let renewed = wanted(&tenants[0], 1000);
    make_due(&mut records, &renewed);
    names.push(renewed.clone());
    let next = rules().plan(&names, &records, &running, NOW).jobs;
    assert_eq!(next, [(Job::Renewal, renewed)]);
}

#[test]
fn a_tenant_has_one_order_across_routers_and_failing_names_go_last() {
    let mut records = Records::default();
    let names = [
        wanted("a", 0),
        wanted("a", 1),
        wanted("b", 0),
        wanted("b", 1),
    ];
    set(&mut records, &names[0], None, Some(failure(1, NOW)));
    let elsewhere = Order {
        tenant: "b".to_owned(),
        renewal: false,
        challenge: None,
    };
    records.orders.insert(names[2].name.clone(), elsewhere);
    let jobs = rules().plan(&names, &records, &BTreeMap::new(), NOW).jobs;
    assert_eq!(jobs, [(Job::First, names[1].clone())]);
}

#[test]
fn the_plan_wakes_up_for_a_retry_and_for_renewal_information() {
    let mut records = Records::default();
    let names = [wanted("a", 0), wanted("a", 1)];
    set(&mut records, &names[0], None, Some(failure(1, NOW + 50)));
    let mut valid = certificate(NOW);
    valid.check_at = NOW + 10;
    set(&mut records, &names[1], Some(valid), None);
    let plan = |now| rules().plan(&names, &records, &BTreeMap::new(), now);
    assert_eq!((plan(NOW).jobs.len(), plan(NOW).until), (0, NOW + 10));
    assert_eq!(plan(NOW + 10).jobs, [(Job::RenewalInfo, names[1].clone())]);
    assert_eq!(plan(NOW + 10).until, NOW + 50);
}

#[test]
fn renewal_is_early_and_spread() {
    assert_eq!(renew_at(NOW, NOW + 90 * DAY, 0.0), NOW + 60 * DAY);
    assert_eq!(renew_at(NOW, NOW + 90 * DAY, 1.0), NOW + 51 * DAY);
    assert_eq!(renew_at(NOW, NOW + 1, 0.0), NOW + 5);
}

#[test]
fn a_suggested_window_is_drawn_from_once_and_cannot_outlast_the_certificate() {
    let mut certificate = certificate(NOW);
    let mut suggest = |start, end, retry_after, random| {
        let window = (NOW + start * DAY, NOW + end * DAY);
        advise(
            &mut certificate,
            Advice::Window {
                window,
                retry_after,
            },
            NOW,
            random,
        );
        (
            (certificate.renew_at - NOW) / DAY,
            certificate.check_at - NOW,
        )
    };
    assert_eq!(suggest(10, 20, None, 0.5).0, 15);
    assert_eq!(suggest(10, 20, Some(1), 0.0), (15, 60));
    assert_eq!(suggest(30, 30, Some(u64::MAX), 0.0), (15, DAY));
    assert_eq!(suggest(200, 300, None, 0.0), (81, 6 * HOUR));
    advise(&mut certificate, Advice::Unavailable, NOW, 0.0);
    assert_eq!(certificate.renew_at, NOW + 81 * DAY);
}

#[test]
fn retries_back_off_within_the_cas_limit_and_before_expiry() {
    let attempts = (1..).scan(NOW, |at, count| {
        *at = retry_at(count, None, None, *at, 0.0);
        Some(*at)
    });
    assert_eq!(attempts.take_while(|at| *at < NOW + HOUR).count(), 4);
    assert_eq!(retry_at(u32::MAX, None, None, NOW, 0.0), NOW + 6 * HOUR);
    assert_eq!(retry_at(1, None, Some(u64::MAX), NOW, 0.0), NOW + 7 * DAY);
    let mut short = certificate(NOW);
    short.not_after = NOW + 30 * HOUR;
    assert_eq!(retry_at(9, Some(&short), None, NOW, 0.0), NOW + HOUR);
}

#[test]
fn a_restart_shortens_a_backoff_but_not_a_rate_limit() {
    let mut failure = failure(7, NOW + HOUR);
    assert_eq!(retry_since(&failure, NOW - 10), NOW + HOUR);
    assert_eq!(retry_since(&failure, NOW), NOW + 59);
    failure.rate_limited = true;
    assert_eq!(retry_since(&failure, NOW), NOW + HOUR);
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let now = UNIX_EPOCH + Duration::from_secs(10);
    for (value, seconds) in [
        ("120", Some(120)),
        ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50)),
        ("-1", None),
    ] {
        let headers = [(http::header::RETRY_AFTER, value.parse().unwrap())];
        assert_eq!(retry_after(&headers.into_iter().collect(), now), seconds);
    }
}

#[test]
fn an_error_is_one_bounded_line() {
    let line = AcmeError::Other("a\n\x1b[2Jé".repeat(1000)).line();
    assert!(line.starts_with("a  [2Jé") && line.chars().count() == 500);
}

#[test]
fn the_cache_holds_the_longest_name_and_wildcards_and_skips_damaged_files() {
    let files = Files::new();
    files.router("acme: {directory: 'https://ca.test/dir'}\n");
    let cache = Cache::new(&files.path("state/acme"));
    cache.create().unwrap();
    let longest = [63, 63, 63, 61].map(|it| "a".repeat(it)).join(".");
    for (name, listed) in [
        (&*longest, &*longest),
        ("*.b.test", "*.b.test"),
        ("c.test", "other.test"),
    ] {
        let made = rcgen::generate_simple_self_signed([listed.to_owned()]).unwrap();
        let pem = made.signing_key.serialize_pem() + &made.cert.pem();
        cache.save(name, Some(pem.as_bytes()));
    }
    cache.save("d.test", Some(b"damaged"));
    assert_eq!(
        cache.load().into_keys().collect::<Vec<_>>(),
        ["*.b.test", &longest]
    );

    let built = build_once(&files.config(), SystemTime::now()).unwrap();
    let snapshot = super::with_cached(&built.snapshot, &built.router);
    assert!(snapshot.select(Some("a.b.test")).is_some());
    assert!(snapshot.select(Some("a.a.b.test")).is_none());
    assert!(snapshot.covers_some(&HostMatch::parse("*-x.b.test").unwrap()));
}

#[test]
fn an_expired_certificate_does_not_hide_a_wildcard() {
    let files = Files::new();
    files.router("acme: {directory: 'https://ca.test/dir'}\n");
    let cache = Cache::new(&files.path("state/acme"));
    cache.create().unwrap();
    for (name, year) in [
        ("old.b.test", 2001),
        ("new.b.test", 4000),
        ("*.b.test", 4000),
    ] {
        let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let pem = key.serialize_pem() + &params.self_signed(&key).unwrap().pem();
        cache.save(name, Some(pem.as_bytes()));
    }
    let built = build_once(&files.config(), SystemTime::now()).unwrap();
    let snapshot = super::with_cached(&built.snapshot, &built.router);
    for (name, served) in [("old.b.test", "*.b.test"), ("new.b.test", "new.b.test")] {
        assert_eq!(
            snapshot.select(Some(name)).unwrap().certificates()[0].pair(),
            served
        );
    }
}

#[test]
fn a_window_is_read_with_offsets_and_fractions() {
    let body = br#"{"suggestedWindow": {"start": "1970-01-01T01:01:00+01:00", "end": "1970-01-01T00:02:00.5Z"}}"#;
    assert_eq!(window(body), Some((60, 120)));
    assert_eq!(window(b"{}"), None);
}

proptest! {
    #[test]
    fn no_advice_postpones_a_renewal_to_the_expiry(
        start in "[0-9]{4}-0[1-9]-[12][0-8]T00:00:00Z|.{0,30}",
        end in "[0-9]{4}-0[1-9]-[12][0-8]T00:00:00Z",
        retry_after: Option<u64>,
        random in 0.0..1.0,
    ) {
        let body = serde_json::json!({"suggestedWindow": {"start": start, "end": end}});
        let advice = window(body.to_string().as_bytes()).map(|window| Advice::Window { window, retry_after });
        let mut certificate = certificate(NOW);
        advise(&mut certificate, advice.unwrap_or(Advice::Unavailable), NOW, random);
        prop_assert!((NOW + 1..=NOW + 81 * DAY).contains(&certificate.renew_at));
        prop_assert!((NOW + 60..NOW + 2 * DAY).contains(&certificate.check_at));
    }
}

#[test]
fn a_new_tenant_of_an_owner_brings_no_new_budget() {
    let owned = |tenant, owner: &str| Wanted {
        owner: Some(owner.into()),
        ..wanted(tenant, 0)
    };
    let mut records = Records::default();
    assert_eq!(exhaust(&mut records, &owned("a", "owner:acme")).0, 3);
    assert_eq!(
        exhaust(&mut records, &owned("b", "owner:acme")),
        (0, "orders_per_owner")
    );
    assert_eq!(
        exhaust(&mut records, &owned("c", "owner:globex")),
        (2, "new_orders")
    );
    let names = [
        owned("a", "owner:acme"),
        owned("b", "owner:acme"),
        owned("c", "owner:globex"),
    ];
    let plan = rules().plan(
        &names,
        &Records::default(),
        &std::collections::BTreeMap::new(),
        NOW,
    );
    assert_eq!(
        Vec::from_iter(plan.jobs.iter().map(|job| &*job.1.tenant)),
        ["a", "c"]
    );
}
