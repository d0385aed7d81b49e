//! Chooses the rates to probe: steps until the capacity is enclosed, then bisects.
//!
//! Noise can fail a probe, and too low a capacity flatters every figure. So the rate that ends the search must fail twice.

/// The search ends when a rate that is higher by at most this factor has failed.
const PRECISION: f64 = 1.05;
/// Three bisections narrow this to [`PRECISION`].
const STEP: f64 = 1.47;

#[derive(Default)]
pub struct Search {
    /// The highest rate that has passed.
    pub passed: f64,
    /// Higher rates that have failed, the lowest last.
    failed: Vec<f64>,
}

impl Search {
    /// Takes a probe's result, and returns the next rate to probe, if any.
    pub fn after(&mut self, rate: f64, has_passed: bool) -> Option<f64> {
        if has_passed {
            self.passed = rate;
            self.failed.retain(|failed| *failed > rate);
        } else if self.failed.contains(&rate) {
            return None;
        } else {
            self.failed.push(rate);
        }
        Some(match self.failed.last().copied() {
            None => rate * STEP,
            Some(failed) if failed <= PRECISION * self.passed => failed,
            Some(failed) => (self.passed * failed).sqrt().max(failed / STEP),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_noisy_probe_does_not_lower_the_capacity() {
        for capacity in [60.0, 250.0, 900.0] {
            for noisy in 1..12 {
                let mut search = Search::default();
                let mut next = Some(200.0);
                let mut probes = 0;
                while let Some(rate) = next {
                    probes += 1;
                    next = search.after(rate, rate <= capacity && probes != noisy);
                }
                assert!((capacity / PRECISION..=capacity).contains(&search.passed), "{capacity}, probe {noisy}");
            }
        }
    }
}
