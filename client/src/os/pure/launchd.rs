//! macOS: a service as a job of launchd.
//!
//! **Source** launchd.plist(5).

/// The job's property list. It starts with the machine, restarts when it ends, and has time to drain.
pub(crate) fn job(label: &str, command: &[&str], log: &str) -> String {
    let string = |text: &str| format!("<string>{}</string>", selvedge_types::printable::element_text(text));
    let (label, log, command) =
        (string(label), string(log), command.iter().map(|word| string(word)).collect::<String>());
    format!(
        r#"<?xml version="1.0" encoding="UTF-8"?>
<plist version="1.0">
<dict>
  <key>Label</key>{label}
  <key>ProgramArguments</key><array>{command}</array>
  <key>StandardErrorPath</key>{log}
  <key>KeepAlive</key><true/>
  <key>ExitTimeOut</key><integer>60</integer>
</dict>
</plist>
"#
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn paths_are_escaped() {
        let job = super::job(
            "selvedge.connector",
            &["/bin/selvedge-client", "/R&D <new>/connector.toml"],
            "/R&D/connector.log",
        );
        assert!(job.contains("<string>/R&amp;D &lt;new&gt;/connector.toml</string></array>"), "{job}");
        assert!(!job.contains("R&D"), "{job}");
    }
}
