//! The buffers of recent records.

use super::*;
use crate::observe::access_log::RequestLine;
use crate::observe::metrics::ClientProtocol;

fn start() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_hours(500_000)
}

fn add(logs: &mut TenantLogs, tenant: &str, host: &str, status: u16, now: SystemTime) {
    add_cut(logs, tenant, host, (status, None), now);
}

fn add_cut(
    logs: &mut TenantLogs,
    tenant: &str,
    host: &str,
    statuses: (u16, Option<u16>),
    now: SystemTime,
) {
    let line = RequestLine {
        host: host.as_bytes(),
        path: tenant.as_bytes(),
        ..RequestLine::default()
    };
    let mut record = Record::new(
        now,
        ([192, 0, 2, 7], 1).into(),
        ClientProtocol::Http2,
        None,
        line,
    );
    record.routed(tenant, "ingress");
    (record.status, record.failure_status) = statuses;
    let text = std::mem::take(&mut record.text);
    logs.add(&record, &text, now);
}

fn read(
    logs: &mut TenantLogs,
    tenant: &str,
    query: &AccessLogQuery,
    now: SystemTime,
) -> RecentRequests {
    let (records, mut response) = logs.select(tenant, query, now);
    response.requests = records.iter().map(report).collect();
    response
}

#[test]
fn a_flood_pushes_out_neither_its_tenants_errors_nor_another_tenants_lines() {
    let mut logs = TenantLogs::new(start());
    add(&mut logs, "a", "shop.example", 200, start());
    add(&mut logs, "ab", "Busy.example.:443", 502, start());
    add(&mut logs, "", "shop.example", 404, start());
    for number in 0..20_000 {
        add(&mut logs, "ab", "busy.example", 404, start());
        add(
            &mut logs,
            "ab",
            &format!("{number}.busy.example"),
            200,
            start(),
        );
    }
    let all = AccessLogQuery::default();
    let quiet = read(&mut logs, "a", &all, start());
    assert_eq!(
        Vec::from_iter(quiet.requests.iter().map(|it| (&*it.path, it.status))),
        [("a", 200)]
    );
    assert_eq!(read(&mut logs, "", &all, start()).requests, []);

    let busy = read(&mut logs, "ab", &all, start());
    assert_eq!(
        (&*busy.requests[0].host, busy.requests[0].status),
        ("busy.example", 502)
    );
    assert!((1000..MAX_TENANT_BYTES / size_of::<Record>()).contains(&busy.requests.len()));
    let counted = busy
        .hosts
        .iter()
        .find(|it| it.host == "busy.example")
        .unwrap();
    assert_eq!(
        (counted.requests, counted.server_errors, busy.hosts.len()),
        (20_001, 1, 32)
    );
}

#[test]
fn a_follower_gets_each_line_once_or_is_told_that_it_has_missed_some() {
    let mut logs = TenantLogs::new(start());
    let mut query = AccessLogQuery {
        limit: Some(1000),
        ..AccessLogQuery::default()
    };
    for (count, expected) in [
        (0, 0),
        (3, 3),
        (0, 0),
        (1000, 1000),
        (1001, 1000),
        (50_000, 1000),
        (1, 1),
    ] {
        for number in 0..count {
            add(
                &mut logs,
                "a",
                "shop.example",
                if number % 10 == 0 { 404 } else { 200 },
                start(),
            );
        }
        let response = read(&mut logs, "a", &query, start());
        assert_eq!(
            (response.requests.len(), response.skipped),
            (expected, count > expected),
            "{count}"
        );
        query.after = Some(response.position);
    }
    let later = start() + Duration::from_secs(1);
    let mut restarted = TenantLogs::new(later);
    add(&mut restarted, "a", "shop.example", 200, later);
    let response = read(&mut restarted, "a", &query, later);
    assert_eq!((response.requests.len(), response.skipped), (1, true));
    assert!(read(&mut restarted, "b", &query, later).skipped);
    query.after = Some(response.position);
    assert!(!read(&mut restarted, "a", &query, later).skipped);
}

#[test]
fn server_errors_include_cut_responses_and_outlast_every_client_error() {
    let mut logs = TenantLogs::new(start());
    // The second is cut by its endpoint, and the third by its client.
    for statuses in [(502, None), (200, Some(502)), (200, Some(499))] {
        add_cut(&mut logs, "a", "shop.example", statuses, start());
    }
    for status in [200, 400, 403, 404, 429].repeat(5000) {
        add(&mut logs, "a", "shop.example", status, start());
    }
    let query = AccessLogQuery {
        min_status: Some(500),
        ..AccessLogQuery::default()
    };
    let errors = read(&mut logs, "a", &query, start()).requests;
    assert!(errors.iter().map(|it| it.status).eq([502, 200]));
}

#[test]
fn filters_select_by_host_and_status() {
    let mut logs = TenantLogs::new(start());
    for (host, status) in [
        ("a.example", 200),
        ("A.example", 403),
        ("a.example", 503),
        ("b.example", 403),
    ] {
        add(&mut logs, "a", host, status, start());
    }
    let query = AccessLogQuery {
        host: Some("a.example".to_owned()),
        min_status: Some(400),
        max_status: Some(499),
        ..AccessLogQuery::default()
    };
    let found = read(&mut logs, "a", &query, start()).requests;
    assert_eq!(
        Vec::from_iter(found.iter().map(|it| (&*it.host, it.status))),
        [("a.example", 403)]
    );
}

#[test]
fn idle_tenants_shrink_to_their_share_and_are_forgotten_after_a_day() {
    let mut logs = TenantLogs::new(start());
    for _ in 0..5000 {
        add(&mut logs, "first", "shop.example", 200, start());
    }
    for number in 0..2047 {
        add(&mut logs, &number.to_string(), "shop.example", 200, start());
    }
    logs.sweep_if_due(start() + SWEEP_INTERVAL);
    assert!(
        logs.by_tenant[&b"first"[..]].buffers[Class::Ordinary as usize].bytes <= TOTAL_BYTES / 2048
    );
    let all = AccessLogQuery::default();
    assert_eq!(
        read(&mut logs, "7", &all, start() + Duration::from_hours(1)).hosts,
        []
    );
    assert_eq!(
        read(&mut logs, "7", &all, start() + 2 * MAX_AGE).requests,
        []
    );
    assert!(logs.by_tenant.is_empty());
}

#[test]
fn a_reader_misses_nothing_across_an_upgrade() {
    let later = start() + Duration::from_secs(1);
    let (mut old, mut new) = (TenantLogs::new(start()), TenantLogs::new(later));
    add(&mut old, "a", "shop.example", 200, start());
    let query = AccessLogQuery {
        after: Some(read(&mut old, "a", &AccessLogQuery::default(), start()).position),
        ..AccessLogQuery::default()
    };
    add(&mut old, "a", "shop.example", 201, start());
    add_cut(&mut old, "a", "shop.example", (202, Some(502)), start());
    add(&mut new, "a", "shop.example", 203, later);
    let timeout = later + Duration::from_secs(1);
    new.awaited_until = Some(timeout);
    let early = read(&mut new, "a", &query, later);
    assert_eq!(
        (early.requests.len(), Some(early.position), early.skipped),
        (0, query.after, false)
    );
    assert!(read(&mut new, "a", &query, timeout).skipped);
    let complete = Entry::Complete {
        since: old.complete_since,
    };
    let mut lines = Vec::new();
    handover::send(&mut lines, old.take_entries().into_iter().chain([complete])).unwrap();
    for entry in serde_json::Deserializer::from_slice(&lines).into_iter() {
        new.inherit(entry.unwrap(), &mut Default::default(), later);
    }
    let found = read(&mut new, "a", &query, later);
    assert_eq!(
        Vec::from_iter(found.requests.iter().map(|it| it.status)),
        [201, 202, 203]
    );
    assert_eq!(
        (
            found.skipped,
            found.hosts[0].requests,
            found.hosts[0].server_errors
        ),
        (false, 4, 1)
    );
}

/// The log thread reads the clock before its first batch creates the logs.
#[test]
fn the_first_record_of_a_process_does_not_look_like_a_restart() {
    let mut logs = TenantLogs::new(start() + Duration::from_millis(1));
    add(&mut logs, "a", "shop.example", 200, start());
    let query = AccessLogQuery {
        after: Some(read(&mut logs, "a", &AccessLogQuery::default(), start()).position),
        ..AccessLogQuery::default()
    };
    assert!(!read(&mut logs, "a", &query, start()).skipped);
}
