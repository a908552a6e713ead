//! Interleaved rounds, in which a slow phase of the machine affects all contenders alike.

use anyhow::Result;

use crate::interrupt;

/// Measures every contender in each round, forwards and backwards in turn. Returns each contender's results with their rounds.
///
/// # Errors
/// The first error of `measure`, or after Ctrl-C.
pub fn interleave<C, T>(
    rounds: u32,
    contenders: &[C],
    mut measure: impl FnMut(&C, u32) -> Result<T>,
) -> Result<Vec<Vec<(u32, T)>>> {
    let mut results = Vec::from_iter(contenders.iter().map(|_| Vec::new()));
    let mut order = Vec::from_iter(0..contenders.len());
    for round in 0..rounds {
        for &index in &order {
            interrupt::check()?;
            results[index].push((round, measure(&contenders[index], round)?));
        }
        order.reverse();
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_alternates_and_results_stay_with_their_contender() {
        let mut order = String::new();
        let results = interleave(3, &['a', 'b'], |contender, _| {
            order.push(*contender);
            Ok(order.len())
        });
        assert_eq!(order, "abbaab");
        assert_eq!(
            results.unwrap(),
            [[(0, 1), (1, 4), (2, 5)], [(0, 2), (1, 3), (2, 6)]]
        );
    }
}
