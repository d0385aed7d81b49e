//! Sets up the demo's cluster with the commands and requests that an operator and a directory would use.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{bail, ensure};
use selvedge_launcher::{Process, retry};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::apps;
use super::geography::Region;
use super::identity;
use super::link::Link;
use super::web::Caller;
use super::world::{BILLING, CONNECTORS, Connector, GROUPS, OPERATORS, Seat, TRUST_DOMAIN, USERS, World};

/// Interval between checks while waiting.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Returns the arguments of `selvedge client COMMAND` for a seat, without those specific to the command.
pub fn client_arguments(seat: &Seat, command: &str) -> Vec<OsString> {
    let mut arguments: Vec<OsString> =
        vec!["client".into(), command.into(), "--state".into(), seat.state.clone().into_os_string()];
    for (broker, link) in &seat.via {
        arguments.extend(["--via".into(), format!("{broker}={link}").into()]);
    }
    arguments
}

impl World {
    /// Sets up everything, from `cluster init` to the first response of an application.
    pub(super) async fn provision(
        &mut self,
        seats: &[(&str, &str, Region)],
        next_link: &mut u16,
        say: &dyn Fn(&str),
    ) -> anyhow::Result<()> {
        say("starting a cluster of three brokers");
        self.first_broker().await?;
        self.other_brokers().await?;
        say("provisioning users and groups with SCIM");
        self.people().await?;
        say("enrolling clients and a workload");
        for (name, whose, region) in seats {
            self.enrol_seat(name, whose, *region, next_link).await?;
        }
        say("applying zones, applications and policies");
        self.policy().await?;
        say("enrolling and starting connectors");
        self.connectors(next_link).await?;
        say("opening the first session");
        self.first_session().await
    }

    /// Starts a cluster of one broker.
    async fn first_broker(&mut self) -> anyhow::Result<()> {
        let root_key = self.dir().join("root.key");
        let pin = self.cli.init_cluster(&self.brokers[0].config, TRUST_DOMAIN, &root_key).await?;
        self.pin = pin.parse()?;
        self.start_broker(self.brokers[0].region).await?;
        let token = self.brokers[0].process.owner_token().await?;
        self.administrator = Caller::new(self.pin, token.clone())?;
        self.cli.add_context("demo", &pin, &token, &self.brokers.each_ref().map(|broker| broker.web)).await
    }

    /// Adds the brokers of the other regions, and waits until they vote.
    async fn other_brokers(&mut self) -> anyhow::Result<()> {
        let web = self.brokers[0].web;
        for broker in &self.brokers[1..] {
            let token = self.cli.join_token("broker", broker.region.name(), "").await?;
            self.cli.join_cluster(&broker.config, &token, web).await?;
        }
        for region in Region::ALL.into_iter().skip(1) {
            self.start_broker(region).await?;
            let name = region.name();
            retry(&format!("`{name}` to become a voter"), async || {
                let status = self.administrator.get(web, "/api/v1/cluster").await?;
                let mut brokers = status["brokers"].as_array().into_iter().flatten();
                ensure!(brokers.any(|row| row["name"] == name && row["raft"] == "voter"), "it is still catching up");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Creates users and groups with the requests that a directory sends.
    async fn people(&mut self) -> anyhow::Result<()> {
        self.directory = Caller::new(self.pin, self.cli.create_directory("demo").await?)?;
        let web = self.brokers[0].web;
        for (user, name) in USERS {
            let body = json!({
                "schemas": ["urn:ietf:params:scim:schemas:core:2.0:User"],
                "userName": user, "externalId": identity::id_of(user), "displayName": name, "active": true,
                "emails": [{ "value": user, "primary": true }],
            });
            let id = self.directory.create(web, "Users", &body).await?;
            self.users.insert(user, id);
        }
        for (name, members) in GROUPS {
            let members: Vec<Value> = members.iter().map(|user| json!({ "value": self.users[*user] })).collect();
            let group = json!({
                "schemas": ["urn:ietf:params:scim:schemas:core:2.0:Group"],
                "displayName": name, "members": members,
            });
            let id = self.directory.create(web, "Groups", &group).await?;
            self.users.insert(name, id);
        }
        self.cli.ok(&["group", "role", &self.users[OPERATORS], "admin"]).await.map(drop)
    }

    async fn policy(&mut self) -> anyhow::Result<()> {
        let dir = self.dir().join("policy");
        std::fs::write(self.agent(), "")?;
        for (file, text) in policy_files(self.receiver.address(), &self.agent()) {
            std::fs::write(dir.join(file), text)?;
        }
        std::fs::write(dir.join("directory.yaml"), directory_file(&self.identity.issuer()))?;
        std::fs::write(dir.join("client-secret"), identity::CLIENT.1)?;
        // Right after its start, the cluster has no key for the client secret yet.
        let apply = async || self.cli.ok(&["apply", "-f", &text(&dir)]).await.map(drop);
        retry("the cluster's first key", apply).await
    }

    async fn connectors(&mut self, next_link: &mut u16) -> anyhow::Result<()> {
        for (name, region, hosts, farther_ms) in CONNECTORS {
            let state = self.dir().join("connectors").join(name);
            self.enrol("connector", name, region.name(), &state).await?;
            let links = self.end_links(region, Duration::from_millis(farther_ms), next_link).await?;
            let via = self.via(&links);
            let config = self.dir().join("connectors").join(format!("{name}.toml"));
            std::fs::write(&config, self.connector_config(&state, name, hosts, &via))?;
            let arguments = ["connector".into(), "run".into(), "--config".into(), config.into_os_string()].to_vec();
            let log = self.dir().join("logs").join(format!("{name}.log"));
            let mut process = Process::new(name, arguments, log);
            process.start()?;
            self.connectors.push(Connector { name: name.to_owned(), region, process, links });
        }
        Ok(())
    }

    /// Enrols a user's device or the workload in a region.
    pub async fn enrol_seat(
        &mut self,
        name: &str,
        whose: &str,
        region: Region,
        next_link: &mut u16,
    ) -> anyhow::Result<()> {
        let kind = if whose == BILLING { "workload" } else { "device" };
        let state = self.dir().join("clients").join(name);
        self.enrol(kind, name, whose, &state).await?;
        let links = self.end_links(region, Duration::ZERO, next_link).await?;
        let via = self.via(&links);
        self.seats.insert(name.to_owned(), Seat { name: name.to_owned(), state, links, via });
        Ok(())
    }

    async fn first_session(&self) -> anyhow::Result<()> {
        let Some(seat) = self.seats.values().find(|seat| seat.name.starts_with("allowed")) else { return Ok(()) };
        let mut arguments = client_arguments(seat, "nc");
        arguments.extend([apps::CRM.0.into(), apps::CRM.1.to_string().into()]);
        retry("the first response of an application", async || {
            let ran = self.cli.run(arguments.clone(), b"GET / HTTP/1.1\r\nhost: crm.internal\r\n\r\n").await?;
            if ran.text().contains("200 OK") {
                Ok(())
            } else {
                bail!("{}{}", ran.err.trim_end(), ran.text().trim_end())
            }
        })
        .await
    }

    async fn end_links(&mut self, region: Region, farther: Duration, next_link: &mut u16) -> anyhow::Result<[Link; 3]> {
        let mut links = Vec::new();
        for at in 0..self.brokers.len() {
            let (to, edge) = (self.brokers[at].region, self.brokers[at].edge);
            let listener = self.ports.listen(*next_link).await?;
            *next_link += 1;
            links.push(Link::start(listener, edge, region.delay_to(to) + farther)?);
        }
        links.try_into().map_err(|_| anyhow::anyhow!("there are three brokers"))
    }

    fn via(&self, links: &[Link; 3]) -> BTreeMap<String, String> {
        let pairs = self.brokers.iter().zip(links);
        pairs.map(|(broker, link)| (broker.edge.to_string(), link.address().to_string())).collect()
    }

    fn connector_config(&self, state: &Path, name: &str, hosts: &[&str], via: &BTreeMap<String, String>) -> String {
        let addresses = hosts.iter().map(|host| (*host, self.apps.hosts[host]));
        let allow: Vec<String> = addresses.clone().map(|(_, address)| format!("{:?}", address.to_string())).collect();
        let hosts: Vec<String> = addresses.map(|(host, address)| format!("{host:?} = \"{}\"", address.ip())).collect();
        let via: Vec<String> = via.iter().map(|(broker, link)| format!("{broker:?} = {link:?}")).collect();
        format!(
            "state = {:?}\nname = {name:?}\nallow = [{}]\n\n[hosts]\n{}\n\n[via]\n{}\n",
            text(state),
            allow.join(", "),
            hosts.join("\n"),
            via.join("\n")
        )
    }

    /// Enrols a machine of a kind for a user, group or site, and stores its identity in `state`.
    pub async fn enrol(&self, kind: &str, name: &str, target: &str, state: &Path) -> anyhow::Result<()> {
        let token = self.cli.join_token(kind, name, target).await?;
        self.cli.enrol(kind, name, &token, self.brokers[0].web, state).await
    }
}

/// Returns the files for `apply -f`.
fn policy_files(receiver: SocketAddr, agent: &Path) -> Vec<(&'static str, String)> {
    let regions = Region::ALL.map(|region| {
        let (name, place) = (region.name(), region.place());
        format!(
            "kind: Region\nname: {name}\nlatitude: {}\nlongitude: {}\n---\nkind: ConnectorGroup\nname: {name}\nregion: {name}\n",
            place.latitude, place.longitude
        )
    });
    let segment = |name: &str, (host, port): (&str, u16), groups: &str| {
        format!("kind: Segment\nname: {name}\nhosts: [{host}]\ntcp: [\"{port}\"]\nconnector_groups: [{groups}]\n")
    };
    let segments = [
        "kind: Zone\nname: internal\n".to_owned(),
        segment("crm", apps::CRM, "frankfurt, virginia"),
        segment("chat", apps::CHAT, "frankfurt, virginia"),
        segment("ledger", apps::LEDGER, "singapore") + &format!("owners: [{OPERATORS}]\n"),
        "kind: Segment\nname: office\nhosts: [\"*.office.internal\"]\ntcp: [\"1-65535\"]\nconnector_groups: [frankfurt, virginia]\n"
            .to_owned(),
    ];
    let policies = [
        "kind: Policy\nname: sales-may-sell\nallow:\n  groups: [sales]\n  segments: [crm, chat]\n",
        "kind: Policy\nname: open-office\nallow:\n  groups: [sales, support]\n  segments: [office]\n",
        "kind: Policy\nname: sales-read-the-ledger-on-request\nallow:\n  groups: [sales]\n  segments: [ledger]\n  when: {approved_within: 8h}\n",
        "kind: Policy\nname: billing-keeps-the-ledger\nallow:\n  workloads: [billing]\n  segments: [ledger]\n",
    ];
    vec![
        ("regions.yaml", regions.join("---\n")),
        ("segments.yaml", segments.join("---\n")),
        ("policies.yaml", policies.join("---\n")),
        ("site.yaml", super::site::FILE.to_owned()),
        ("hosts.yaml", super::hosts::FILE.to_owned()),
        ("posture.yaml", posture_file(agent)),
        ("receiver.yaml", format!("kind: Receiver\nname: siem\naddress: {receiver}\nformat: json\n")),
    ]
}

/// What the demo requires of a device: a file that stands for a security agent. Browsers at the portal have no device.
fn posture_file(agent: &Path) -> String {
    let agent = agent.display();
    format!(
        "kind: Posture\nname: protected\nfiles: [{{path: {agent:?}}}]\nhelp: 'bring the security agent back (touch {agent})'\n---\n\
         kind: Policy\nname: people-need-protection\ncedar: |\n  forbid(principal is User, action == Action::\"connect\", resource)\n  \
         unless {{ context.posture.contains(\"protected\") ||\n    \
         (context.observed has client_type && context.observed.client_type == \"browser\") }};\n"
    )
}

/// How the demo's users sign in.
fn directory_file(issuer: &str) -> String {
    format!(
        "kind: Directory\nname: demo\ndomains: [{TRUST_DOMAIN}]\nissuer: {issuer}\nclient_id: {}\n\
         client_secret: {{file: client-secret}}\nenrol: code\ncodes: sign_in\n",
        identity::CLIENT.0
    )
}

/// Retries until an attempt succeeds or the time limit is reached.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => {
                return Err(error.context(format!("timed out after {} s waiting for {what}", limit.as_secs())));
            }
            Err(_) => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
