//! The broker's seeded simulations, at length.

use std::ops::Range;

use harness::seeds::shifted;

fn run(seeds: Range<u64>) {
    let counts = ::broker::simulation::run(shifted(seeds)).unwrap_or_else(|it| panic!("{it}"));
    println!("{counts:#?}");
    assert!(counts["circuit breaker"] > 0 && counts["refused loss"] > 0);
    assert!(counts["kept host released"] > 0);
}

#[test]
fn the_first_5000_seeds_keep_the_rules() {
    run(0..5000);
}

#[test]
fn the_next_5000_seeds_keep_the_rules() {
    run(5000..10_000);
}

#[test]
fn the_first_2000_seeds_with_data_disks_keep_the_rules() {
    let counts = ::broker::simulation::run_with_disks(shifted(0..2000));
    let counts = counts.unwrap_or_else(|it| panic!("{it}"));
    println!("{counts:#?}");
    assert!(counts["worker's disk moved"] > 0 && counts["master's disk moved"] > 0);
}

fn run_replication(seeds: Range<u64>) {
    let counts = ::broker::simulation::replication::run(shifted(seeds))
        .unwrap_or_else(|history| panic!("{history}"));
    println!("{counts:#?}");
    assert!(counts["reply of a former leader"] > 0 && counts["promotion"] > 0);
}

#[test]
fn several_brokers_lose_no_backup_in_the_first_750_seeds() {
    run_replication(0..750);
}

#[test]
fn several_brokers_lose_no_backup_in_the_next_750_seeds() {
    run_replication(750..1500);
}
