//! The seeds of the scheduled scenarios.

use std::ops::Range;

/// Shifts the range by `GATEHOUSE_FIRST_SEED`, which CI sets so that each scheduled run tries new seeds.
///
/// # Panics
/// If that variable is not a number.
#[must_use]
pub fn shifted(seeds: Range<u64>) -> Range<u64> {
    let first = std::env::var("GATEHOUSE_FIRST_SEED").ok();
    let first = first.map_or(0, |it| {
        it.parse().expect("GATEHOUSE_FIRST_SEED must be a number")
    });
    first + seeds.start..first + seeds.end
}
