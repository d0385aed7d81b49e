//! What an administrator or a directory creates in a deployment: configuration, users, connectors and clients.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Output;

use super::Deployment;
use crate::runtime::launch;
use crate::{request, scim_group, scim_user, text};

impl Deployment {
    /// Applies YAML documents.
    pub fn apply(&self, yaml: &str) -> Output {
        let path = self.path("apply.yaml");
        std::fs::write(&path, yaml).expect("the file is written");
        self.run(&["apply", "-f", text(&path)])
    }

    /// Applies objects, one in each line. That must succeed.
    #[track_caller]
    pub fn apply_lines(&self, lines: &str) {
        let applied = self.apply(&lines.trim().lines().map(str::trim).collect::<Vec<_>>().join("\n---\n"));
        assert!(applied.status.success(), "{}", crate::said(&applied));
    }

    /// Runs a command, given as words with spaces between them, and returns what it prints.
    pub fn says(&self, words: &str) -> String {
        crate::said(&self.run(&words.split(' ').collect::<Vec<_>>()))
    }

    /// Waits until a command prints something.
    #[track_caller]
    pub fn wait_until_it_says(&self, words: &str, expected: &str) {
        let mut last = String::new();
        crate::wait(&format!("`{words}` to say `{expected}`"), || {
            let now = self.says(words);
            if now != last {
                println!("{words}: {now}");
            }
            last = now;
            last.contains(expected)
        });
    }

    /// Applies region `here`, connector group `here`, zone `internal`, and a segment for each `(name, host, port)`.
    pub fn apply_segments(&self, segments: &[(&str, &str, u16)]) {
        let mut yaml = "kind: Region\nname: here\nlatitude: 50.1\nlongitude: 8.7\n---\nkind: ConnectorGroup\nname: here\nregion: here\n---\nkind: Zone\nname: internal\n".to_owned();
        for (name, host, port) in segments {
            write!(
                yaml,
                "---\nkind: Segment\nname: {name}\nhosts: [{host}]\ntcp: [\"{port}\"]\nconnector_groups: [here]\n"
            )
            .expect("writing to a string succeeds");
        }
        let output = self.apply(&yaml);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Enrols and starts a connector that reaches `hosts` at 127.0.0.1.
    pub fn connector(&mut self, name: &str, hosts: &[&str]) {
        self.connector_via(name, hosts, &[]);
    }

    /// The same, with other addresses for the brokers in `via`.
    pub fn connector_via(&mut self, name: &str, hosts: &[&str], via: &[(&str, SocketAddr)]) {
        let state = self.enrol("connector", name, "here");
        let config = self.path(&format!("{name}.toml"));
        let mut toml = format!("state = {state:?}\nname = \"{name}\"\nallow = [\"127.0.0.1\"]\n[hosts]\n");
        for host in hosts {
            writeln!(toml, "\"{host}\" = \"127.0.0.1\"").expect("writing to a string succeeds");
        }
        toml.push_str("[via]\n");
        for (broker, address) in via {
            writeln!(toml, "{broker} = \"{address}\"").expect("writing to a string succeeds");
        }
        std::fs::write(&config, toml).expect("a connector's configuration");
        self.spawn(name, &["connector", "run", "--config", text(&config)]);
    }

    /// Creates an enrolment secret for one use.
    pub fn secret(&self, kind: &str, target: &str) -> String {
        launch(self.cli().join_token(kind, "test", target))
    }

    /// Creates a directory, and returns its SCIM token.
    pub fn directory(&self, name: &str) -> String {
        launch(self.cli().create_directory(name))
    }

    /// Sends a request to the web listener of broker `number`, and returns the status and the JSON body.
    pub fn http(
        &self,
        number: usize,
        method: &str,
        path: &str,
        token: &str,
        body: Option<serde_json::Value>,
    ) -> (u16, serde_json::Value) {
        request(self.brokers[number].web, method, path, token, body)
    }

    /// Creates a user over SCIM, and returns its ID.
    pub fn user(&self, token: &str, user_name: &str) -> String {
        scim_user(self.brokers[0].web, token, user_name)
    }

    /// Creates a group over SCIM, and returns its ID.
    pub fn group(&self, token: &str, name: &str, members: &[&str]) -> String {
        scim_group(self.brokers[0].web, token, name, members)
    }

    /// Enrols a user's client, and returns its state directory.
    pub fn client(&self, name: &str, user: &str) -> PathBuf {
        self.enrol("device", name, user)
    }

    /// Enrols a machine of a kind for a user, group or site, and returns its state directory.
    pub fn enrol(&self, kind: &str, name: &str, target: &str) -> PathBuf {
        let token = self.secret(kind, target);
        let state = self.path(name);
        launch(self.cli().enrol(kind, name, &token, self.brokers[0].web, &state));
        state
    }
}
