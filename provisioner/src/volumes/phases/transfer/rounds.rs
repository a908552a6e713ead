//! Decides when a move has copied enough to stop the pods. Pure.

use std::time::Duration;

/// A round that is this quick leaves little to copy once the pods have stopped.
const QUICK: Duration = Duration::from_secs(2);
const MAX_ROUNDS: usize = 10;
/// After a worker has lost its index, the next round is a full one again.
const MAX_FULL_ROUNDS: usize = 4;

/// One copy of the volumes while their pods run.
#[derive(Clone, Copy)]
pub(super) struct Round {
    pub time: Duration,
    /// Whether a volume was sent in full.
    pub is_full: bool,
}

/// Whether another round would shorten the pods' downtime.
pub(super) fn needs_another(rounds: &[Round]) -> bool {
    let Some(last) = rounds.last() else {
        return true;
    };
    let full_rounds = rounds.iter().filter(|it| it.is_full).count();
    if last.time < QUICK || rounds.len() >= MAX_ROUNDS || full_rounds >= MAX_FULL_ROUNDS {
        return false;
    }
    // Only increments show a trend. The first round may have resumed a transfer of long ago.
    match rounds {
        [_, .., before, _] if !before.is_full && !last.is_full => last.time <= before.time * 4 / 5,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of these rounds run.
    fn count(rounds: &[(u64, bool)]) -> usize {
        let rounds = Vec::from_iter(rounds.iter().map(|&(seconds, is_full)| Round {
            time: Duration::from_secs(seconds),
            is_full,
        }));
        (0..=rounds.len())
            .find(|it| !needs_another(&rounds[..*it]))
            .expect("the rounds end")
    }

    #[test]
    fn rounds_end_when_they_are_quick_or_get_no_shorter() {
        assert_eq!(
            count(&[(400, true), (40, false), (1, false), (1, false)]),
            3
        );
        assert_eq!(
            count(&[(400, true), (40, false), (9, false), (8, false), (7, false)]),
            4
        );
    }

    #[test]
    fn a_repeated_full_copy_is_followed_by_increments_but_not_for_ever() {
        let full = (400, true);
        assert_eq!(count(&[full, full, full, (40, false), (1, false)]), 5);
        assert_eq!(count(&[full; 9]), MAX_FULL_ROUNDS);
    }
}
