//! The regions of the demo's brokers and the distances between them.

use std::time::Duration;

use selvedge_types::Place;

/// Signal delay in real cables: 200 km per millisecond, over a route 1.4 times as long as the great circle.
const MS_PER_KM: f64 = 1.4 / 200.0;
/// One-way delay within a region.
const LOCAL_MS: f64 = 1.0;

/// A region, which has one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Region {
    Frankfurt,
    Virginia,
    Singapore,
}

impl Region {
    /// All regions, in the order in which their brokers start.
    pub const ALL: [Self; 3] = [Self::Frankfurt, Self::Virginia, Self::Singapore];

    /// Returns the name of the region, which is also the name of its broker.
    pub fn name(self) -> &'static str {
        match self {
            Self::Frankfurt => "frankfurt",
            Self::Virginia => "virginia",
            Self::Singapore => "singapore",
        }
    }

    /// Returns the index in [`Self::ALL`].
    pub fn index(self) -> usize {
        self as usize
    }

    /// Finds a region by name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|region| region.name() == name)
    }

    pub fn place(self) -> Place {
        let (latitude, longitude) = match self {
            Self::Frankfurt => (50.11, 8.68),
            Self::Virginia => (38.95, -77.45),
            Self::Singapore => (1.35, 103.82),
        };
        Place { latitude, longitude }
    }

    /// Returns the one-way delay to another region.
    pub fn delay_to(self, other: Self) -> Duration {
        let km = self.place().distance_km(other.place());
        Duration::from_secs_f64((km * MS_PER_KM).max(LOCAL_MS) / 1_000.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_match_real_distances() {
        let ms = |a: Region, b: Region| a.delay_to(b).as_millis();
        assert_eq!(ms(Region::Frankfurt, Region::Frankfurt), 1);
        assert!((43..=48).contains(&ms(Region::Frankfurt, Region::Virginia)));
        assert!((68..=76).contains(&ms(Region::Frankfurt, Region::Singapore)));
        assert!((104..=114).contains(&ms(Region::Virginia, Region::Singapore)));
    }
}
