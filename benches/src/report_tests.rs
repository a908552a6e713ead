//! The report says what was measured, and nothing else.

use harness::bench::machine::Machine;

use super::*;
use crate::load::exchange::Choice;
use crate::record::{Discarded, Participant, Settings, Window};
use crate::row::Row;

fn record(windows: Vec<Window>) -> Record {
    let unknown = || "unknown".to_owned();
    let choice = Choice {
        version: "TLSv1_3".to_owned(),
        cipher: "TLS13_AES_128_GCM_SHA256".to_owned(),
        group: "X25519".to_owned(),
        tickets: 2,
    };
    let participant = |contender| Participant {
        contender,
        version: "1.0".to_owned(),
        forwarded: vec!["X-Forwarded-Proto: https".to_owned()],
        tls: vec![choice.clone()],
    };
    Record {
        machine: Machine {
            date: unknown(),
            processor: unknown(),
            cores: 2,
            kernel: unknown(),
            memory: unknown(),
            commit: unknown(),
            load_average: unknown(),
        },
        settings: Settings {
            rounds: 2,
            seconds: 1.0,
            idle_connections: 8_000,
            rig_core: 0,
            contender_core: 1,
        },
        client: unknown(),
        contenders: vec![
            participant(Contender::Router),
            participant(Contender::Nginx),
        ],
        configurations: Default::default(),
        windows,
        system_calls: Vec::new(),
        neighbour: neighbour::Results::default(),
        discarded: Vec::new(),
    }
}

fn window(row: Row, round: u32, contender: Contender, used: u64) -> Window {
    Window {
        row,
        round,
        contender,
        count: 100,
        used,
        wall_ns: 10_000_000,
    }
}

/// Six rounds; the router's ratio to NGINX is 0.5 and 0.9 in turn, to HAProxy 2.0 and 1.0.
fn three(row: Row) -> Record {
    let even = |round| {
        [
            window(row, round, Contender::Router, 1_000_000),
            window(row, round, Contender::Nginx, 2_000_000),
            window(row, round, Contender::Haproxy, 500_000),
        ]
    };
    let odd = |round| {
        [
            window(row, round, Contender::Haproxy, 1_800_000),
            window(row, round, Contender::Router, 1_800_000),
            window(row, round, Contender::Nginx, 2_000_000),
        ]
    };
    let rounds = [even(0), odd(1), even(2), odd(3), even(4), odd(5)];
    record(rounds.into_iter().flatten().collect())
}

#[test]
fn a_row_shows_cost_rate_share_and_ratio() {
    let mut record = three(Row::H1);
    record.system_calls = vec![
        window(Row::H2, 6, Contender::Nginx, 900),
        window(Row::H1, 6, Contender::Nginx, 425),
    ];
    let text = tables(&record);
    let expected =
        "| nginx | 20.00 (20.00 to 20.00) | 10000 | 20 % | 4.25 | 0.700 (0.500 to 0.900) | 6 |";
    assert!(text.contains(expected), "{text}");
    let expected = "| router | 14.00 (10.00 to 18.00) | 10000 | 14 % |  |  | 6 |";
    assert!(text.contains(expected), "{text}");
}

#[test]
fn the_best_peer_is_the_one_that_costs_least() {
    let text = document(&three(Row::H1));
    assert!(
        text.contains("1 KiB | µs | 14.0 | 20.0 | 11.5 |  |  | 1.50 (1.00 to 2.00) |"),
        "{text}"
    );
    let mut record = three(Row::H1);
    record
        .windows
        .retain(|window| window.contender != Contender::Haproxy);
    let text = document(&record);
    assert!(
        text.contains("| 14.0 | 20.0 |  |  |  | 0.70 (0.50 to 0.90) |"),
        "{text}"
    );
}

#[test]
fn a_baseline_is_no_peer() {
    let costs = [
        (Contender::Router, 6_500),
        (Contender::Baseline, 3_250),
        (Contender::Nginx, 10_000),
    ];
    let round = |round| costs.map(|(contender, used)| window(Row::H1, round, contender, used));
    let record = record((0..6).flat_map(round).collect());
    let (page, tables) = (document(&record), tables(&record));
    assert!(page.contains("| 0.65 (0.65 to 0.65) |"), "{page}");
    assert!(tables.contains("| 2.000 (2.000 to 2.000) |"), "{tables}");
}

#[test]
fn rows_that_were_not_run_are_absent() {
    let record = three(Row::H2);
    let text = document(&record) + &tables(&record);
    assert!(text.contains("### h2:"), "{text}");
    for row in Row::ALL.into_iter().filter(|row| *row != Row::H2) {
        assert!(!text.contains(&format!("### {}:", row.name())), "{text}");
        assert!(!text.contains(&format!("| {} |", row.title())), "{text}");
    }
}

#[test]
fn without_the_router_there_is_no_ratio() {
    let mut record = three(Row::H1);
    record
        .windows
        .retain(|window| window.contender != Contender::Router);
    let text = document(&record) + &tables(&record);
    assert!(!text.contains("Ratio to the best alternative"), "{text}");
    assert!(
        text.contains("| nginx | 20.00 (20.00 to 20.00) | 10000 | 20 % |  |  | 6 |"),
        "{text}"
    );
}

#[test]
fn memory_is_shown_in_kib_per_connection() {
    let used = 100 * 12 * 1024;
    let text = tables(&record(vec![window(Row::Idle, 0, Contender::Nginx, used)]));
    assert!(
        text.contains("| nginx | 12.00 (12.00 to 12.00) |  | 1 |"),
        "{text}"
    );
}

#[test]
fn discarded_windows_are_named() {
    let mut record = three(Row::H1);
    record.discarded.push(Discarded {
        row: Row::H1,
        round: 1,
        contender: Contender::Nginx,
        reason: "3 of 100 requests failed\nand the client's output".to_owned(),
    });
    let text = document(&record);
    assert!(
        text.contains("- h1, round 1, nginx: 3 of 100 requests failed\n"),
        "{text}"
    );
}
