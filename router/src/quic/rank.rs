//! Orders the data that waits in quinn's send buffer.
//!
//! quinn always sends from the stream with the highest rank, and an urgent download refills the buffer for as long as it lasts.
//! So a rank is a deadline and not an urgency: data yields to more urgent data only for a bounded time.

use std::time::Duration;

/// How long data yields to data that is one level more urgent. The buffer holds about twice that on a slow line.
const DELAY_PER_URGENCY: Duration = Duration::from_millis(250);
/// A write of up to this size yields to nothing: a head with the start of its body, or an event.
const SMALL_WRITE_BYTES: usize = 4 << 10;
/// In this unit, an `i32` lasts for 248 days.
const RESOLUTION_MILLIS: u128 = 10;

/// The rank of a response's stream after a write, `age` after the start of its connection. The control stream has 0, and goes first.
pub(super) fn of_write(bytes: usize, urgency: u8, age: Duration) -> i32 {
    let levels = if bytes <= SMALL_WRITE_BYTES {
        0
    } else {
        urgency
    };
    let deadline = age + DELAY_PER_URGENCY * u32::from(levels);
    -1 - i32::try_from(deadline.as_millis() / RESOLUTION_MILLIS).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LARGE: usize = 32 << 10;

    proptest! {
        #[test]
        fn urgent_data_overtakes_only_recent_large_writes(urgency in 1..8u8, seconds in 0..10_000_000u64) {
            let now = Duration::from_secs(seconds);
            let waiting = of_write(LARGE, urgency, now);
            prop_assert!(of_write(LARGE, urgency - 1, now + DELAY_PER_URGENCY / 2) > waiting);
            prop_assert!(of_write(LARGE, 0, now + 8 * DELAY_PER_URGENCY) < waiting);
            prop_assert!(of_write(SMALL_WRITE_BYTES, urgency, now) >= of_write(LARGE, 0, now));
            prop_assert!(of_write(1, 0, now) < 0 && of_write(LARGE, urgency, now * 1000) < 0);
        }
    }
}
