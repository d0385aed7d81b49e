//! Finds the script that an interpreter runs.

/// Interpreters by the name of their file without its version, each with the options that do not change what it runs.
const INTERPRETERS: [(&[&str], &[&str]); 6] = [
    (&["python"], &["-u", "-B", "-E", "-I", "-O", "-OO", "-P", "-s", "-S", "-Es", "-sP", "-Wignore"]),
    (&["sh", "bash", "dash"], &["-e", "-u", "-x", "-eu", "-ex", "-eux"]),
    (&["perl", "ruby"], &["-w", "-T", "-wT"]),
    (&["php"], &["-f"]),
    (&["node", "nodejs"], &["--enable-source-maps", "--max-old-space-size=*"]),
    (&["java"], &["-jar", "-server", "-Xm*", "-Xss*", "-XX:+*", "-XX:-*", "-XX:Max*", "-D*"]),
];

/// Returns true if an executable is a known interpreter.
pub(super) fn is_interpreter(executable: &str) -> bool {
    options_of(executable).is_some()
}

/// The argument that names the script. `None` if an earlier one might make the interpreter run something else.
pub(super) fn script<'a>(executable: &str, arguments: &[&'a str]) -> Option<&'a str> {
    let options = options_of(executable)?;
    let is_harmless = |argument: &str| {
        options
            .iter()
            .any(|option| option.strip_suffix('*').map_or(argument == *option, |start| argument.starts_with(start)))
    };
    let at = arguments.iter().position(|argument| !is_harmless(argument))?;
    // Otherwise it is the name of a class.
    let is_file = !options.contains(&"-jar") || arguments[..at].contains(&"-jar");
    Some(arguments[at]).filter(|argument| is_file && !argument.is_empty() && !argument.starts_with(['-', '+']))
}

fn options_of(executable: &str) -> Option<&'static [&'static str]> {
    let name = executable.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    INTERPRETERS.iter().find(|(names, _)| names.contains(&name)).map(|(_, options)| *options)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_counts_only_if_it_is_what_runs() {
        for (command, expected) in [
            ("/usr/bin/python3.11 -u /opt/app.py --port 1", Some("/opt/app.py")),
            ("/usr/bin/python3.11 -c /opt/app.py", None),
            ("/usr/bin/python3.11 - /opt/app.py", None),
            ("/usr/bin/bash -s /opt/app", None),
            ("/usr/bin/node --require=/tmp/x app.js", None),
            ("/jdk/bin/java -Xmx1g -Da=b -jar app.jar", Some("app.jar")),
            ("/jdk/bin/java Main", None),
            ("/usr/bin/curl /opt/app.py", None),
        ] {
            let words: Vec<&str> = command.split(' ').collect();
            assert_eq!(script(words[0], &words[1..]), expected, "{command}");
        }
    }
}
