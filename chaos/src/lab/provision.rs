//! Sets a deployment up with the commands and requests that an operator and a directory would use.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures::future::try_join_all;
use reqwest::Method;
use selvedge_launcher::{BrokerConfig, Cli, Process};
use serde_json::{Value, json};

use super::api::{Api, send};
use super::{DescriptorStore, Lab, port};
use crate::plan::{Deployment, Kind, Machine};

/// The name of the log receiver.
pub(crate) const RECEIVER: &str = "chaos-siem";
/// The numbers of the greedy user's clients on a laptop. Each asks for only a few sessions at a time.
pub(crate) const GREEDY_CLIENTS: Range<u16> = 2..16;
const GREEDY: &str = "greedy@chaos.test";
/// Its members are denied everything.
pub(crate) const REVOKED: &str = "chaos-revoked";
/// Users whose display names the load changes and reads.
const REGISTERS: usize = 48;
const START_LIMIT: Duration = Duration::from_secs(60);

/// What the directory has pushed, by SCIM ID, and the tokens.
pub(crate) struct Directory {
    pub(crate) scim: Api,
    pub(crate) owner: Api,
    pub(crate) registers: Vec<String>,
    /// By laptop.
    pub(crate) leavers: BTreeMap<usize, String>,
    pub(crate) revoked: String,
}

pub(crate) fn user_name(deployment: &Deployment, laptop: usize, is_leaver: bool) -> String {
    format!("{}.{}@chaos.test", if is_leaver { "leaver" } else { "user" }, deployment.name(laptop))
}

impl Lab {
    /// Starts the cluster, its connectors and its clients.
    pub(crate) async fn provision(&self, policy: &str) -> anyhow::Result<Directory> {
        let (pin, token) = self.start_cluster().await?;
        let owner = Api::new(pin.parse()?, token)?;
        let Deployment { lease, hold, .. } = self.deployment;
        if lease.or(hold).is_some() {
            let settings = json!({ "lease_ms": lease.map(|time| time.ms()), "hold_ms": hold.map(|time| time.ms()) });
            let request = owner.request(Method::PUT, self.web(0), "/api/v1/cluster/settings").json(&settings);
            send(request).await.map_err(|why| anyhow!("cannot set `lease` and `hold`: {why}"))?;
        }
        let scim = Api::new(pin.parse()?, self.cli.create_directory("chaos").await?)?;
        let directory = self.push_users(scim, owner).await?;
        let own = format!(
            "{policy}\n---\n{{kind: Receiver, name: {RECEIVER}, address: '{}', tls: false, format: json}}\n---\nkind: Policy\nname: {REVOKED}\n\
             cedar: 'forbid(principal in Group::\"{REVOKED}\", action == Action::\"connect\", resource);'\n",
            self.network.receiver()
        );
        let applied = self.cli.run(["apply", "-f", "-"], own.as_bytes()).await?;
        ensure!(applied.code == Some(0), "the policy was rejected: {}", applied.err.trim());
        let ends = self.deployment.with(|machine| matches!(machine.kind, Kind::Connector | Kind::Laptop));
        try_join_all(ends.into_iter().map(|machine| self.start_end(machine))).await?;
        // Later, so that the steps before do not wait for distant brokers.
        for broker in self.deployment.of_kind(Kind::Broker).into_iter().skip(1) {
            self.join(broker, 0).await?;
        }
        Ok(directory)
    }

    /// Replaces a broker that has lost its data, as the runbook says.
    pub(crate) async fn replace(&self, broker: usize) -> anyhow::Result<()> {
        self.services[broker].lock().await.kill().await?;
        self.cli.ok(&["cluster", "remove", self.deployment.name(broker)]).await?;
        std::fs::remove_dir_all(self.disks[broker].data())?;
        for other in self.deployment.of_kind(Kind::Broker) {
            if self.is_ready(other).await {
                return self.join(broker, other).await;
            }
        }
        Err(anyhow!("no other broker is ready"))
    }

    /// Returns the pin and the owner's token.
    async fn start_cluster(&self) -> anyhow::Result<(String, String)> {
        let config = self.configure_broker(0).await?;
        let pin = self.cli_of(0).await.init_cluster(&config, "chaos.test", self.path(0, "root.key").as_ref()).await?;
        self.start_broker(0).await?;
        let token = self.services[0].lock().await.processes[0].owner_token().await?;
        self.save_context(&pin, &token).await?;
        Ok((pin, token))
    }

    pub(super) async fn save_context(&self, pin: &str, token: &str) -> anyhow::Result<()> {
        let webs: Vec<_> = self.deployment.of_kind(Kind::Broker).into_iter().map(|broker| self.web(broker)).collect();
        self.cli.add_context("chaos", pin, token, &webs).await
    }

    pub(super) async fn join(&self, broker: usize, through: usize) -> anyhow::Result<()> {
        let (config, machine) = (self.configure_broker(broker).await?, &self.deployment.machines[broker]);
        let roles = if machine.is_learner { "issuer,web,edge" } else { "" };
        let token = self.cli.join_token("broker", &machine.name, roles).await?;
        self.cli_of(broker).await.join_cluster(&config, &token, self.web(through)).await?;
        self.start_broker(broker).await
    }

    /// Returns the path of its configuration.
    async fn configure_broker(&self, broker: usize) -> anyhow::Result<PathBuf> {
        let Machine { name, region, .. } = &self.deployment.machines[broker];
        let path = PathBuf::from(self.path(broker, "broker.toml"));
        let config = BrokerConfig {
            name,
            region,
            domain: "chaos.test",
            preset: self.deployment.preset,
            data_dir: &self.disks[broker].data(),
            listeners: [port::EDGE, port::WEB, port::PEER, port::OPS].map(|port| self.network.address(broker, port)),
            extra: &format!("drain_on_stop_s = 2\n[peer_via]\n{}", self.via(broker)),
        };
        config.write(&path)?;
        let process = self.cli.broker(name, &path, &self.logs.join(format!("{name}.log")));
        self.services[broker].lock().await.processes = vec![process.behind(self.network.entry(broker))];
        Ok(path)
    }

    pub(super) async fn start_broker(&self, broker: usize) -> anyhow::Result<()> {
        self.services[broker].lock().await.start()?;
        let is_ready = self.becomes_ready(broker, START_LIMIT).await;
        let said = self.services[broker].lock().await.processes[0].last_words();
        ensure!(is_ready, "broker `{}` did not become ready: {said}", self.deployment.name(broker));
        Ok(())
    }

    async fn push_users(&self, scim: Api, owner: Api) -> anyhow::Result<Directory> {
        let create = async |kind: &str, body: Value| {
            let answer = send(scim.request(Method::POST, self.web(0), &format!("/scim/v2/{kind}")).json(&body)).await;
            field(&answer.map_err(|why| anyhow!("cannot push {body}: {why}"))?.body, "id")
        };
        let user = |name: String| create("Users", json!({ "userName": name, "active": true }));
        let registers = try_join_all((0..REGISTERS).map(|key| user(format!("key-{key}")))).await?;
        let (mut members, mut leavers) = (Vec::new(), BTreeMap::new());
        for laptop in self.deployment.of_kind(Kind::Laptop) {
            let [own, leaver] = [false, true].map(|is_leaver| user(user_name(&self.deployment, laptop, is_leaver)));
            let (own, leaver) = tokio::try_join!(own, leaver)?;
            members.extend([json!({ "value": own }), json!({ "value": leaver })]);
            leavers.insert(laptop, leaver);
        }
        let greedy = user(GREEDY.to_owned()).await?;
        members.push(json!({ "value": greedy }));
        for group in &self.deployment.groups {
            create("Groups", json!({ "displayName": group, "members": members })).await?;
        }
        let revoked = create("Groups", json!({ "displayName": REVOKED })).await?;
        Ok(Directory { scim, owner, registers, leavers, revoked })
    }

    /// Enrols and starts a connector, or the two clients of a laptop.
    pub(super) async fn start_end(&self, machine: usize) -> anyhow::Result<()> {
        let Machine { name, group, kind, .. } = &self.deployment.machines[machine];
        let (cli, web, mut processes) = (self.cli_of(machine).await, self.web(0), Vec::new());
        if *kind == Kind::Connector {
            let (secret, state) = (self.cli.join_token("connector", name, group).await?, self.path(machine, "state"));
            cli.enrol("connector", name, &secret, web, state.as_ref()).await?;
            let address = self.network.local(machine, 0).ip();
            let hosts: String =
                self.deployment.applications.iter().map(|it| format!("'{}' = '{address}'\n", it.host)).collect();
            let allow: Vec<String> =
                self.deployment.applications.iter().map(|it| format!("{address}:{}", it.port)).collect();
            let text = format!(
                "state = {}\nallow = {allow:?}\ndrain_ms = 2000\n[hosts]\n{hosts}[via]\n{}",
                json!(state),
                self.via(machine)
            );
            let config = self.path(machine, "connector.toml");
            std::fs::write(&config, text)?;
            let notify = self.path(machine, "notify");
            let store = DescriptorStore::start(&notify).with_context(|| format!("cannot listen on `{notify}`"))?;
            self.services[machine].lock().await.store = Some(store);
            let process = self.process(machine, name, &["connector", "run", "--config", &config]);
            processes.push(process.with_env("NOTIFY_SOCKET", notify));
        }
        for is_leaver in [false, true].into_iter().filter(|_| *kind == Kind::Laptop) {
            let device = if is_leaver { format!("{name}.leaver") } else { name.clone() };
            let user = user_name(&self.deployment, machine, is_leaver);
            processes.push(self.enrol_client(&cli, machine, is_leaver.into(), &device, &user).await?);
        }
        let mut service = self.services[machine].lock().await;
        service.processes = processes;
        service.start()
    }

    /// Starts the greedy user's clients on a laptop, unless they run already.
    pub(crate) async fn start_greedy_clients(&self, laptop: usize) -> anyhow::Result<()> {
        let cli = self.cli_of(laptop).await;
        let mut service = self.services[laptop].lock().await;
        for number in service.processes.len() as u16..GREEDY_CLIENTS.end {
            let device = format!("{}.greedy-{number}", self.deployment.name(laptop));
            let process = self.enrol_client(&cli, laptop, number, &device, GREEDY).await?;
            service.processes.push(process);
            service.start()?;
        }
        Ok(())
    }

    /// Returns the process of a laptop's client with this number, which is not started yet.
    async fn enrol_client(
        &self,
        cli: &Cli,
        machine: usize,
        number: u16,
        device: &str,
        user: &str,
    ) -> anyhow::Result<Process> {
        let code = self.cli.join_token("device", device, user).await?;
        let state = self.path(machine, &number.to_string());
        cli.enrol("device", device, &code, self.web(0), state.as_ref()).await?;
        let listen = self.network.local(machine, port::PROXY + number).to_string();
        let via: Vec<String> =
            self.network.via(machine).iter().map(|(edge, proxy)| format!("--via={edge}={proxy}")).collect();
        let arguments = ["client", "proxy", "--state", &state, "--listen", &listen]
            .into_iter()
            .chain(via.iter().map(String::as_str));
        Ok(self.process(machine, device, &arguments.collect::<Vec<_>>()))
    }

    /// Restarts a leaver's client with a new one-time code: disabling a user ends their sign-ins.
    pub(crate) async fn sign_leaver_in(&self, laptop: usize) -> anyhow::Result<()> {
        let device = format!("{}.leaver-{}", self.deployment.name(laptop), rand::random::<u32>());
        let code = self.cli.join_token("device", &device, &user_name(&self.deployment, laptop, true)).await?;
        let cli = self.cli_of(laptop).await;
        let mut service = self.services[laptop].lock().await;
        service.processes[1].kill().await?;
        let enrolled = cli.enrol("device", &device, &code, self.web(0), self.path(laptop, "1").as_ref()).await;
        service.start().and(enrolled)
    }

    /// The commands of the build that a machine runs.
    async fn cli_of(&self, machine: usize) -> Cli {
        self.cli.of_program(self.services[machine].lock().await.released.as_deref())
    }

    fn process(&self, machine: usize, name: &str, arguments: &[&str]) -> Process {
        let arguments = arguments.iter().map(OsString::from).collect();
        self.cli.process(name, arguments, self.logs.join(format!("{name}.log"))).behind(self.network.entry(machine))
    }

    fn via(&self, machine: usize) -> String {
        self.network.via(machine).iter().map(|(advertised, proxy)| format!("'{advertised}' = '{proxy}'\n")).collect()
    }

    pub(crate) fn path(&self, machine: usize, file: &str) -> String {
        self.dir.join(self.deployment.name(machine)).join(file).display().to_string()
    }
}

fn field(answer: &Value, name: &str) -> anyhow::Result<String> {
    answer[name].as_str().map(str::to_owned).with_context(|| format!("the response has no `{name}`"))
}
