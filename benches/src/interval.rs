//! A confidence interval for a median that assumes no distribution (the sign test's).

use harness::bench::statistics::Spread;

/// The largest probability with which the interval may miss the true median.
const RISK: f64 = 0.05;

/// The median of independent samples.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Estimate {
    pub(crate) median: f64,
    /// Its 95 % confidence interval; `None` with fewer than six samples.
    pub(crate) interval: Option<(f64, f64)>,
}

impl Estimate {
    /// `None` without samples.
    pub(crate) fn of(mut samples: Vec<f64>) -> Option<Self> {
        let median = Spread::of(samples.iter().copied())?.median;
        samples.sort_by(f64::total_cmp);
        let count = samples.len();
        let interval = outside(count).map(|it| (samples[it], samples[count - 1 - it]));
        Some(Estimate { median, interval })
    }

    /// For a table.
    pub(crate) fn shown(self, digits: usize) -> String {
        let median = self.median;
        match self.interval {
            Some((low, high)) => format!("{median:.digits$} ({low:.digits$} to {high:.digits$})"),
            None => format!("{median:.digits$}"),
        }
    }
}

/// How many of `count` samples lie beyond each end of the interval. The number below the true median is binomial.
fn outside(count: usize) -> Option<usize> {
    let (mut exactly, mut at_most) = (0.5_f64.powf(count as f64), 0.0);
    let allowed = (0..count).take_while(|&below| {
        at_most += exactly;
        exactly *= (count - below) as f64 / (below + 1) as f64;
        2.0 * at_most <= RISK
    });
    allowed.last()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_is_the_narrowest_with_enough_coverage() {
        for count in 1..=18_usize {
            // Each bit says whether a sample is below the true median.
            let risk = |outside: usize| {
                let below = (0..1_u32 << count).map(|it| it.count_ones() as usize);
                let misses = below.filter(|&it| it.min(count - it) <= outside);
                misses.count() as f64 / f64::from(1_u32 << count)
            };
            let expected = (0..count).take_while(|&it| risk(it) <= 0.05).last();
            assert_eq!(outside(count), expected, "{count} samples");
        }
    }

    #[test]
    fn the_bounds_are_order_statistics() {
        let shown = |count: u32| {
            Estimate::of((1..=count).rev().map(f64::from).collect())
                .unwrap()
                .shown(1)
        };
        assert_eq!(shown(5), "3.0");
        assert_eq!(shown(17), "9.0 (5.0 to 13.0)");
        assert_eq!(shown(100), "50.5 (40.0 to 61.0)");
    }
}
