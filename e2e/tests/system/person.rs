//! A user with a real browser.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};

use selvedge_e2e::{Process, tool};
use serde_json::{Value, json};

pub struct Person {
    _browser: Process,
    asked: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Person {
    pub fn start() -> Self {
        let [playwright, chromium] = ["playwright-core", "chromium"].map(tool);
        let mut command = Command::new(playwright);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/person.js")).arg(chromium);
        let mut browser = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let (asked, answers) = (browser.stdin.take().unwrap(), BufReader::new(browser.stdout.take().unwrap()));
        Self { _browser: browser, asked, answers }
    }

    /// Runs an action of `person.js`, and returns the text of the page.
    #[track_caller]
    pub fn does(&mut self, action: &[&str]) -> String {
        writeln!(self.asked, "{}", json!(action)).unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        let answer: Value = serde_json::from_str(&answer).expect("the browser answers");
        let text = answer["text"].as_str().unwrap();
        assert!(answer["error"].is_null(), "{action:?}: {}\n{text}", answer["error"]);
        text.to_owned()
    }
}
