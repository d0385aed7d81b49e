//! Finds the script that an interpreter runs.

/// An interpreter's command line. Options that are not listed stand alone, and do not change which script runs.
struct Interpreter {
    /// Of its file, without a version.
    names: &'static [&'static str],
    /// Options whose value is the next argument.
    with_value: &'static [&'static str],
    /// Options after which no argument is a script.
    without_script: &'static [&'static str],
}

const INTERPRETERS: [Interpreter; 7] = [
    Interpreter {
        names: &["python"],
        with_value: &["-W", "-X", "--check-hash-based-pycs"],
        without_script: &["-c", "-m"],
    },
    Interpreter {
        names: &["sh", "bash", "dash"],
        with_value: &["-o", "-O", "--rcfile"],
        without_script: &["-c", "-s"],
    },
    Interpreter { names: &["perl"], with_value: &["-I", "-M", "-m"], without_script: &["-e", "-E"] },
    Interpreter { names: &["ruby"], with_value: &["-I", "-r", "-E", "-C"], without_script: &["-e"] },
    Interpreter { names: &["php"], with_value: &["-d", "-c", "-z"], without_script: &["-r", "-a", "-S", "-R", "-B"] },
    Interpreter {
        names: &["node", "nodejs"],
        with_value: &[
            "-r",
            "--require",
            "--import",
            "--loader",
            "--experimental-loader",
            "--env-file",
            "--title",
            "-C",
            "--conditions",
        ],
        without_script: &["-e", "--eval", "-p", "--print", "-i", "--run", "--test"],
    },
    // Its script is the argument after `-jar`.
    Interpreter { names: &[JAVA], with_value: &JAVA_WITH_VALUE, without_script: &["-m", "--module"] },
];
const JAVA: &str = "java";
const JAVA_WITH_VALUE: [&str; 13] = [
    "-cp",
    "-classpath",
    "--class-path",
    "-p",
    "--module-path",
    "--upgrade-module-path",
    "--add-modules",
    "--add-opens",
    "--add-exports",
    "--add-reads",
    "--patch-module",
    "--limit-modules",
    "--enable-native-access",
];

/// Returns true if an executable is a known interpreter.
pub(super) fn is_interpreter(executable: &str) -> bool {
    interpreter(executable).is_some()
}

/// The argument that names the script. `None` if the interpreter runs something else.
pub(super) fn script<'a>(executable: &str, arguments: &[&'a str]) -> Option<&'a str> {
    let interpreter = interpreter(executable)?;
    let is_java = interpreter.names == [JAVA];
    let (mut rest, mut is_file) = (arguments.iter().copied(), !is_java);
    loop {
        let argument = rest.next().filter(|argument| !["", "-"].contains(argument))?;
        let is_option = argument.starts_with('-') || (is_java && argument.starts_with('@'));
        if !is_option {
            // Otherwise it is the name of a class.
            return is_file.then_some(argument);
        }
        is_file |= argument == "-jar";
        let options: Vec<String> =
            match argument.strip_prefix('-').filter(|letters| !is_java && !letters.starts_with('-')) {
                Some(letters) => letters.chars().map(|letter| format!("-{letter}")).collect(),
                None => argument.split('=').take(1).map(str::to_owned).collect(),
            };
        for (at, option) in options.iter().enumerate() {
            if interpreter.without_script.contains(&&**option) {
                return None;
            }
            if interpreter.with_value.contains(&&**option) {
                // Its value is the rest of this argument, if there is one.
                if at + 1 == options.len() && !argument.contains('=') {
                    rest.next();
                }
                break;
            }
        }
    }
}

fn interpreter(executable: &str) -> Option<&'static Interpreter> {
    let name = executable.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    INTERPRETERS.iter().find(|interpreter| interpreter.names.contains(&name))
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
            ("/usr/bin/python3.11 -Wignore -X dev /opt/app.py", Some("/opt/app.py")),
            ("/usr/bin/python3.11 -um http.server /opt/app.py", None),
            ("/usr/bin/bash -euo pipefail /opt/app", Some("/opt/app")),
            ("/usr/bin/bash -ec /opt/app", None),
            ("/usr/bin/perl -Ilib -Mfeature=say app.pl", Some("app.pl")),
            ("/usr/bin/node -r dotenv/config --require=x --inspect app.js", Some("app.js")),
            ("/usr/bin/node --eval=x app.js", None),
            ("/jdk/bin/java --add-opens java.base/java.lang=ALL-UNNAMED -ea @options -jar app.jar", Some("app.jar")),
            ("/jdk/bin/java -cp app.jar Main -jar app.jar", None),
            ("/jdk/bin/java -Xmx1g -Da=b -jar app.jar", Some("app.jar")),
            ("/jdk/bin/java Main", None),
            ("/usr/bin/curl /opt/app.py", None),
        ] {
            let words: Vec<&str> = command.split(' ').collect();
            assert_eq!(script(words[0], &words[1..]), expected, "{command}");
        }
    }
}
