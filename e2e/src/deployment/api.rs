//! Reads a deployment's state over one connection to each broker, which is cheap enough for polling.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::Value;

use super::Deployment;
use crate::runtime::block_on;
use crate::{wait, wait_for};

/// After this time, a broker counts as frozen.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Deployment {
    /// Reads `/api/v1/PATH` from the first broker that answers; null if none does.
    pub fn get(&self, path: &str) -> Value {
        self.running().find_map(|number| self.get_from(number, path)).unwrap_or(Value::Null)
    }

    /// Waits for a leader that is running, and returns its number.
    pub fn leader(&self) -> usize {
        let leads =
            |number: &usize| self.get_from(*number, "cluster").is_some_and(|view| view["leader"] == view["this"]);
        wait_for("a leader", || self.running().find(leads))
    }

    /// Returns the sessions of all running brokers, each with its broker's `endpoint`.
    pub fn sessions(&self) -> Vec<Value> {
        let mut all = Vec::new();
        for number in self.running() {
            let list = wait_for("a broker's sessions", || self.get_from(number, "sessions"));
            for mut session in rows(&list["sessions"]) {
                session["endpoint"] = format!("https://{}", self.brokers[number].web).into();
                all.push(session);
            }
        }
        all
    }

    /// Returns the name of the broker that carries a session.
    pub fn broker_of(&self, session: &Value) -> String {
        let endpoint = session["endpoint"].as_str().expect("an endpoint");
        let broker = self.brokers.iter().find(|broker| endpoint.ends_with(&broker.web.to_string()));
        broker.expect("the endpoint is a broker's").name.clone()
    }

    /// Returns the connectors.
    pub fn connectors(&self) -> Vec<Value> {
        wait_for("the list of connectors", || self.get("connectors")["connectors"].as_array().cloned())
    }

    /// Returns each pair of a connector and a broker that it is connected to.
    pub fn attachments(&self) -> BTreeSet<(String, String)> {
        let name = |value: &Value| value.as_str().expect("a name").to_owned();
        let mut pairs = BTreeSet::new();
        for connector in self.connectors() {
            let brokers = rows(&connector["seen"]).into_iter().filter(|seen| seen["up"] == true);
            pairs.extend(brokers.map(|seen| (name(&connector["name"]), name(&seen["broker_name"]))));
        }
        pairs
    }

    /// Waits until some broker's health report contains a text.
    #[track_caller]
    pub fn wait_for_finding(&self, text: &str) {
        wait(&format!("health to report `{text}`"), || {
            self.running().filter_map(|number| self.read(number, "health")).any(|report| report.contains(text))
        });
    }

    /// Returns the audit records of one broker since it started.
    pub fn records(&self, number: usize) -> Vec<Value> {
        // Records are written in the background, but a change is acknowledged only after its own.
        let mut change = self.command(&["key", "create", "--kind", "broker", "--name", "flush"]);
        change.env("SELVEDGE_ENDPOINT", format!("https://{}", self.brokers[number].web));
        wait("a recorded change", || change.output().expect("the binary runs").status.success());
        wait_for("a broker's audit records", || self.journal(number))
    }

    /// Waits for an audit record of this kind that matches.
    #[track_caller]
    pub fn record(&self, kind: &str, is_it: impl Fn(&Value) -> bool) -> Value {
        wait_for(&format!("a record of kind {kind}"), || {
            let mut records = self.running().filter_map(|number| self.journal(number)).flatten();
            records.find(|record| record["kind"] == kind && is_it(record))
        })
    }

    fn journal(&self, number: usize) -> Option<Vec<Value>> {
        // On a shared port, only the command line's pinned TLS reaches the web listener by its address.
        let lines = match self.env.iter().any(|(name, _)| name == "SELVEDGE_BROKER_LISTEN") {
            true => self.ok(&["audit", "show", "--json"]),
            false => self.read(number, "audit?from=1")?,
        };
        Some(lines.lines().map(|line| parse(line)["record"].take()).collect())
    }

    /// Reads `/api/v1/PATH` from one broker.
    pub fn get_from(&self, number: usize, path: &str) -> Option<Value> {
        self.read(number, path).as_deref().map(parse)
    }

    /// Requests `/api/v1/PATH` from one broker, and returns the response's `Retry-After`, if any.
    pub fn retry_after_s(&self, number: usize, path: &str) -> Option<u64> {
        let response = block_on(async { self.request(number, path).send().await }).ok()?;
        response.headers().get("retry-after")?.to_str().ok()?.parse().ok()
    }

    fn read(&self, number: usize, path: &str) -> Option<String> {
        block_on(async { self.request(number, path).send().await?.error_for_status()?.text().await }).ok()
    }

    fn request(&self, number: usize, path: &str) -> reqwest::RequestBuilder {
        let from_environment = self.env.iter().find(|(name, _)| name == "SELVEDGE_TOKEN");
        let token = from_environment.map_or(&self.owner_token, |(_, token)| token);
        let url = format!("https://{}/api/v1/{path}", self.brokers[number].web);
        self.client.get(url).bearer_auth(token).timeout(TIMEOUT)
    }
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn rows(list: &Value) -> Vec<Value> {
    list.as_array().expect("a list").clone()
}
