//! Who pays for a failure, and what may delay a renewal.

use std::collections::BTreeMap;

use registry::acme::{ALL_TENANTS, Ca, Change, Cleanup, Records};

use super::{
    DAY, HOUR, NOW, certificate, claim, exhaust, failure, make_due, rules, set, wanted, write,
};
use crate::acme::fault::{Fault, Setback};
use crate::acme::outcome::{note_outage, request_renewal};
use crate::acme::schedule::{Job, Step};
use crate::acme::timing::Validity;
use crate::acme::wanted::{Wanted, abandoned};

const RENEW: Step = Step::Order(Job::Renewal, Ca::Primary);

fn setback(fault: Fault, retry_after: Option<u64>) -> Setback {
    Setback {
        fault,
        error: String::new(),
        retry_after,
    }
}

/// One attempt that fails, after the CA has accepted the order if `has_order`.
fn fail(records: &mut Records, name: &Wanted, has_order: bool, setback: &Setback, now: u64) {
    let claim = claim(records, name, now);
    let mut record = records.name(&name.name);
    if has_order && record.pending.is_empty() {
        claim.accepted(&mut record, "order", "account", &certificate(0).key, now);
        write(records, [Change::Name(&name.name, record)]);
    }
    let changes = claim.failed(&rules(), setback, records, now, 0.0);
    write(records, changes);
}

#[test]
fn a_failed_request_is_blamed_on_its_cause() {
    let name = "deactivated.account";
    for (has_order, status, problem, fault) in [
        (false, None, ("", ""), Fault::Outage),
        (false, Some(500), ("serverInternal", ""), Fault::Outage),
        (
            false,
            Some(503),
            ("rateLimited", "Service busy"),
            Fault::Outage,
        ),
        (
            false,
            Some(429),
            ("rateLimited", "too many new orders"),
            Fault::Outage,
        ),
        (
            false,
            Some(429),
            ("rateLimited", "too many certificates"),
            Fault::RateLimit,
        ),
        (
            false,
            Some(403),
            ("unauthorized", "Account has been deactivated"),
            Fault::AccountGone,
        ),
        (false, Some(401), ("unauthorized", ""), Fault::AccountGone),
        (
            false,
            Some(401),
            ("unauthorized", "account is revoked"),
            Fault::Outage,
        ),
        (
            false,
            Some(403),
            ("unauthorized", "deactivated.account is banned"),
            Fault::Name,
        ),
        (false, Some(400), ("malformed", ""), Fault::Name),
        (true, Some(403), ("caa", ""), Fault::Name),
        (true, Some(403), ("incorrectResponse", ""), Fault::Name),
        (true, Some(400), ("connection", ""), Fault::Name),
        (true, Some(404), ("malformed", ""), Fault::NotFound),
        (true, Some(504), ("", ""), Fault::Unfinished),
        (true, None, ("", ""), Fault::Unfinished),
    ] {
        assert_eq!(
            Fault::of_request(name, has_order, status, problem),
            fault,
            "{status:?} {problem:?}"
        );
    }
}

#[test]
fn a_tenant_pays_only_for_its_own_failures() {
    for (fault, has_order, paid) in [
        (Fault::Name, false, [true, true]),
        (Fault::Name, true, [true, true]),
        (Fault::Outage, false, [false, false]),
        (Fault::AccountGone, false, [false, false]),
        (Fault::RateLimit, false, [false, false]),
        (Fault::OrderLost, true, [false, true]),
    ] {
        let mut records = Records::default();
        fail(
            &mut records,
            &wanted("a", 0),
            has_order,
            &setback(fault, None),
            NOW,
        );
        assert_eq!(
            ["a", ALL_TENANTS].map(|it| !records.budget(it).is_unused(NOW)),
            paid,
            "{fault:?}"
        );
    }
}

#[test]
fn an_order_is_resumed_for_free_until_it_is_hopeless() {
    for (fault, expected) in [
        (Fault::NotFound, 300..1000),
        (Fault::Unfinished, DAY..DAY + HOUR),
    ] {
        let (mut records, name, mut now) = (Records::default(), wanted("a", 0), NOW);
        loop {
            fail(&mut records, &name, true, &setback(fault, None), now);
            if records.name(&name.name).pending.is_empty() {
                break;
            }
            let Step::Delayed(at) = rules().step(&name, &records, now) else {
                panic!("{records:?}");
            };
            now = at;
        }
        assert!(expected.contains(&(now - NOW)), "{fault:?}: {}", now - NOW);
        assert!(records.budget("a").is_unused(NOW));
    }
}

#[test]
fn urgency_advice_and_the_operator_beat_an_empty_budget() {
    let (mut records, name) = (Records::default(), wanted("a", 0));
    make_due(&mut records, &name);
    exhaust(&mut records, &name);

    // As after a change of CA: only the cache has the certificate.
    let cached = |left| Wanted {
        served: Some(Validity {
            not_before: NOW,
            not_after: NOW + left,
        }),
        ..wanted("a", 1)
    };
    assert_eq!(rules().step(&cached(HOUR), &records, NOW), RENEW);
    assert_eq!(
        rules().step(&cached(DAY + 9), &records, NOW),
        Step::Limited("orders_per_tenant", NOW + 9)
    );

    let mut advised = certificate(NOW - 61 * DAY);
    advised.window = Some((0, 1));
    set(&mut records, &name, Some(advised.clone()), None);
    assert_eq!(rules().step(&name, &records, NOW), RENEW);
    set(
        &mut records,
        &name,
        Some(advised),
        Some(failure(1, NOW + 5)),
    );
    assert!(matches!(
        rules().step(&name, &records, NOW + 5),
        Step::Limited(..)
    ));

    let mut record = records.name(&name.name);
    request_renewal(&mut record, NOW);
    write(&mut records, [Change::Name(&name.name, record)]);
    assert_eq!(rules().step(&name, &records, NOW), RENEW);
}

#[test]
fn no_wait_outlasts_a_certificate() {
    let faults = [
        Fault::Name,
        Fault::RateLimit,
        Fault::Outage,
        Fault::Unfinished,
        Fault::OrderLost,
    ];
    for (fault, left) in faults
        .into_iter()
        .flat_map(|it| (4..22).map(move |bits| (it, 1 << bits)))
    {
        let (mut records, name, mut rules) = (Records::default(), wanted("a", 0), rules());
        set(
            &mut records,
            &name,
            Some(certificate(NOW + left - 90 * DAY)),
            None,
        );
        let setback = setback(fault, Some(u64::MAX));
        fail(&mut records, &name, true, &setback, NOW);
        note_outage(&mut rules.outages, Ca::Primary, &setback, NOW, 0.0);
        assert_ne!(rules.step(&name, &records, NOW), RENEW);
        assert_eq!(
            rules.step(&name, &records, NOW + left - left / 4),
            RENEW,
            "{fault:?}, {left} s"
        );
    }
}

#[test]
fn the_fallback_ca_waits_its_turn_unless_the_renewal_is_urgent() {
    let (mut records, name, mut rules) = (Records::default(), wanted("a", 0), rules());
    let fallback = Step::Order(Job::Renewal, Ca::Fallback);
    rules.fallback_after = Some(HOUR);
    make_due(&mut records, &name);
    note_outage(
        &mut rules.outages,
        Ca::Primary,
        &setback(Fault::Outage, Some(2 * HOUR)),
        NOW,
        0.0,
    );
    let steps = [0, HOUR, 2 * HOUR].map(|it| rules.step(&name, &records, NOW + it));
    assert_eq!(steps, [Step::Delayed(NOW + HOUR), fallback, RENEW]);
    set(&mut records, &name, Some(certificate(NOW - 80 * DAY)), None);
    assert_eq!(rules.step(&name, &records, NOW), fallback);
}

#[test]
fn a_dns_record_stays_for_its_order_and_goes_with_its_name() {
    let (mut records, names) = (Records::default(), [wanted("a", 0)]);
    fail(
        &mut records,
        &names[0],
        true,
        &setback(Fault::Unfinished, None),
        NOW,
    );
    let mut record = records.name(&names[0].name);
    record
        .txt_records
        .insert("value".to_owned(), Cleanup::default());
    write(&mut records, [Change::Name(&names[0].name, record)]);
    let jobs = |names: &[Wanted]| rules().plan(names, &records, &BTreeMap::new(), NOW).jobs;
    assert!(jobs(&names).is_empty() && abandoned(&names, &records).is_empty());
    assert_eq!(jobs(&abandoned(&[], &records))[0].0, Job::Cleanup);
}
