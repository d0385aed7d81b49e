//! Lengths of time, written for people.

/// Formats milliseconds in at most two units, rounded: `250 ms`, `90 s`, `12 min`, `1 h 30 min`, `3 days 4 h`, `40 days`.
pub fn span(ms: u64) -> String {
    let count = |unit_ms: u64| ms.saturating_add(unit_ms / 2) / unit_ms;
    let [seconds, minutes, hours, days] = [1_000, 60_000, 3_600_000, 86_400_000].map(count);
    let two_units = |large: u64, unit: &str, small: u64, small_unit: &str| match small {
        0 => format!("{large} {unit}"),
        _ => format!("{large} {unit} {small} {small_unit}"),
    };
    if (1..1_000).contains(&ms) {
        format!("{ms} ms")
    } else if seconds < 120 && seconds != 60 {
        format!("{seconds} s")
    } else if minutes < 60 {
        format!("{minutes} min")
    } else if minutes < 48 * 60 {
        two_units(minutes / 60, "h", minutes % 60, "min")
    } else if hours < 10 * 24 {
        two_units(hours / 24, "days", hours % 24, "h")
    } else {
        format!("{days} days")
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_span_is_rounded_to_its_smaller_unit() {
        for (ms, expected) in [
            (0, "0 s"),
            (250, "250 ms"),
            (59_900, "1 min"),
            (90_000, "90 s"),
            (125_000, "2 min"),
            (3_599_000, "1 h"),
            (5_400_000, "1 h 30 min"),
            (172_799_000, "2 days"),
            (216_000_000, "2 days 12 h"),
            (3_452_400_000, "40 days"),
            (u64::MAX, "213503982334 days"),
        ] {
            assert_eq!(super::span(ms), expected);
        }
    }
}
