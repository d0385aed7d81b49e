//! Mistakes in log filters that their parser accepts.

/// What other programs call a level, and its name here.
const LEVELS: [(&str, &[&str]); 5] = [
    ("off", &["none", "quiet", "silent", "false"]),
    ("error", &["err", "errors", "critical", "crit", "fatal", "severe"]),
    ("warn", &["warning", "warnings"]),
    ("info", &["information", "informational", "notice", "normal", "default", "true"]),
    ("debug", &["verbose", "dbg", "all"]),
];

/// Refuses a level that does not exist. The parser takes it for the name of a module, and then logs nothing at all.
pub fn check(filter: &str) -> Result<(), String> {
    for word in filter.split(',').map(str::trim) {
        if let Some((level, _)) = LEVELS.iter().find(|(_, others)| others.contains(&word.to_lowercase().as_str())) {
            return Err(format!("`{word}` is not a log level: write `{level}`"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_of_other_programs_are_corrected() {
        assert_eq!(check("WARNING,openraft=info").unwrap_err(), "`WARNING` is not a log level: write `warn`");
        assert_eq!(check("warn,openraft"), Ok(()));
    }
}
