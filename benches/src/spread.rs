//! Summarizes the values of several rounds.

use std::fmt;

/// The median, the lowest and the highest of several values.
///
/// It is displayed as `12.00 (9.50 to 15.20)`, or as `12.00` if all values are the same.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Spread {
    /// The value in the middle, or the mean of the two values there.
    pub(crate) median: f64,
    pub(crate) lowest: f64,
    pub(crate) highest: f64,
}

impl Spread {
    /// `None` if there are no values.
    pub(crate) fn of(mut values: Vec<f64>) -> Option<Spread> {
        values.sort_by(f64::total_cmp);
        let (lowest, highest) = (*values.first()?, *values.last()?);
        let median = values[(values.len() - 1) / 2].midpoint(values[values.len() / 2]);
        Some(Spread { median, lowest, highest })
    }

    /// The spread of each value divided by the reference of the same round. Rounds without a
    /// positive reference do not count.
    pub(crate) fn of_ratios(values: &[f64], references: &[f64]) -> Option<Spread> {
        let rounds = values.iter().zip(references).filter(|(_, reference)| **reference > 0.0);
        Spread::of(rounds.map(|(value, reference)| value / reference).collect())
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Spread { median, lowest, highest } = *self;
        write!(f, "{}", number(median))?;
        if lowest < highest {
            write!(f, " ({} to {})", number(lowest), number(highest))?;
        }
        Ok(())
    }
}

fn number(value: f64) -> String {
    if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spread_contains_the_median_and_both_ends() {
        let spread = Spread::of(vec![300.4, 9.5, 12.0]).expect("there are values");
        assert_eq!(spread.to_string(), "12.00 (9.50 to 300)");
        assert_eq!(Spread::of(vec![2.0]).map(|one| one.to_string()).as_deref(), Some("2.00"));
        assert_eq!(Spread::of(vec![4.0, 2.0]).map(|two| two.median), Some(3.0));
        assert_eq!(Spread::of(Vec::new()), None);
    }

    #[test]
    fn a_ratio_needs_a_positive_reference_in_the_same_round() {
        let ratios = Spread::of_ratios(&[3.0, 1.0, 4.0, 9.0], &[2.0, 0.0, 8.0]);
        assert_eq!(ratios, Some(Spread { median: 1.0, lowest: 0.5, highest: 1.5 }));
        assert_eq!(Spread::of_ratios(&[3.0], &[]), None);
    }
}
