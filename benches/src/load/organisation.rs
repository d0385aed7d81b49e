//! A synthetic organisation, created through SCIM, the admin API and enrolment.
//!
//! Each user is in three groups, and each group may reach ten applications. All names are in a `pass` zone, so brokers
//! have to tell every client which of them it may reach.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use reqwest::Method;
use selvedge_e2e::Deployment;
use selvedge_link::enrol::{self, EnrolKind, Secret, Settled};
use selvedge_proto::tls;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::api::{Api, text};

/// Administrators of an organisation.
pub const ADMINS: usize = 20;
/// A single directory would take minutes, at the rate that brokers allow it.
const DIRECTORIES: usize = 10;
const MEMBERSHIPS: usize = 3;
const CONNECTORS_PER_GROUP: usize = 4;
/// Fewer than brokers enrol from one network at once.
const ENDS_PER_NETWORK: usize = 200;
const IN_FLIGHT: usize = 96;

/// How many objects of each kind an organisation has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Size {
    /// Spread over ten directories.
    pub users: usize,
    /// Each lets one group reach one segment.
    pub policies: usize,
    /// There are as many groups.
    pub segments: usize,
    /// One for each of the first users.
    pub clients: usize,
    /// In groups of four.
    pub connectors: usize,
    /// All at one site.
    pub agents: usize,
}

impl Size {
    /// The proportions for so many thousand clients.
    pub fn new(thousands: usize) -> Self {
        let clients = 1_000 * thousands;
        let (segments, connectors, agents) = (clients / 10, clients / 10, clients / 50);
        Self { users: 10 * clients, policies: clients, segments, clients, connectors, agents }
    }

    /// A host that the user with this number may reach; also that of the segment with this number.
    pub fn host(self, number: usize) -> String {
        format!("app{}.corp.test", number % self.segments)
    }

    /// The hosts that a connector serves.
    pub fn hosts_of(self, connector: usize) -> impl Iterator<Item = String> {
        let groups = self.connector_groups();
        (connector % groups..self.segments).step_by(groups).map(move |segment| self.host(segment))
    }

    fn connector_groups(self) -> usize {
        self.connectors / CONNECTORS_PER_GROUP
    }
}

/// An organisation that exists in a cluster.
pub struct Organisation {
    /// What it consists of.
    pub size: Size,
    /// Administrators, each with a token of their own.
    pub admins: Vec<Api>,
    directories: Vec<Api>,
    users: Vec<String>,
    /// The ends' state directories. In memory, because their disks are not the brokers' disk.
    states: TempDir,
}

impl Organisation {
    /// `port` is that of every application.
    pub async fn create(deployment: &Deployment, api: &Api, size: Size, port: u16) -> anyhow::Result<Self> {
        let directories = (0..DIRECTORIES).map(|n| api.with_token(deployment.directory(&format!("d{n}")))).collect();
        let admins = each(ADMINS, async |n| {
            let made = api.post(0, "/api/v1/tokens", json!({ "name": format!("admin{n}"), "role": "admin" })).await?;
            Ok(api.with_token(text(&made, "token")?))
        });
        let (admins, states) = (admins.await?, tempfile::tempdir_in("/dev/shm")?);
        let mut this = Self { size, admins, directories, users: Vec::new(), states };
        this.users = each(size.users, |n| this.push_user(n)).await?;
        each(size.segments, |n| this.push_group(n)).await?;
        for objects in objects(size, port).chunks(1_000) {
            api.apply(objects).await?;
        }
        let devices = (0..size.clients).map(|n| (EnrolKind::Device, n, user_name(n)));
        let connectors =
            (0..size.connectors).map(|n| (EnrolKind::Connector, n, format!("c{}", n % size.connector_groups())));
        let agents = (0..size.agents).map(|n| (EnrolKind::Agent, n, "dc".to_owned()));
        let ends: Vec<_> = devices.chain(connectors).chain(agents).collect();
        for (network, ends) in ends.chunks(ENDS_PER_NETWORK).enumerate() {
            let from = api.in_network(network + 1)?;
            each(ends.len(), |at| this.enrol(&from, &ends[at])).await?;
        }
        Ok(this)
    }

    /// The directory that holds every end's state directory.
    pub fn states(&self) -> PathBuf {
        self.states.path().to_owned()
    }

    /// Makes [`Organisation::patch`] fail if it is rate limited or shed.
    pub fn without_retries(self) -> Self {
        Self { directories: self.directories.iter().map(Api::without_retries).collect(), ..self }
    }

    /// Has a user's directory replace one attribute.
    pub async fn patch(&self, broker: usize, user: usize, attribute: &str, value: Value) -> anyhow::Result<()> {
        let operations = [json!({ "op": "replace", "path": attribute, "value": value })];
        let body = json!({ "schemas": ["urn:ietf:params:scim:api:messages:2.0:PatchOp"], "Operations": operations });
        let path = format!("/scim/v2/Users/{}", self.users[user]);
        self.directories[user % DIRECTORIES].send(broker, Method::PATCH, &path, body).await.map(drop)
    }

    async fn push_user(&self, n: usize) -> anyhow::Result<String> {
        let schemas = ["urn:ietf:params:scim:schemas:core:2.0:User"];
        let user = json!({ "schemas": schemas, "userName": user_name(n), "active": true });
        text(&self.directories[n % DIRECTORIES].post(n, "/scim/v2/Users", user).await?, "id")
    }

    async fn push_group(&self, n: usize) -> anyhow::Result<()> {
        let Size { users, segments: groups, .. } = self.size;
        let members = (0..MEMBERSHIPS).flat_map(|at| ((n + at * DIRECTORIES) % groups..users).step_by(groups));
        let members: Vec<Value> = members.map(|user| json!({ "value": self.users[user] })).collect();
        let schemas = ["urn:ietf:params:scim:schemas:core:2.0:Group"];
        let group = json!({ "schemas": schemas, "displayName": format!("g{n}"), "members": members });
        self.directories[n % DIRECTORIES].post(n, "/scim/v2/Groups", group).await.map(drop)
    }

    async fn enrol(&self, from: &Api, (kind, n, target): &(EnrolKind, usize, String)) -> anyhow::Result<()> {
        let name = format!("{kind}{n}");
        let wanted = json!({ "kind": kind, "name": name, "target": target });
        let secret = text(&self.admins[n % self.admins.len()].post(*n, "/api/v1/keys", wanted).await?, "secret")?;
        let (key, csr) = tls::new_key_and_csr()?;
        let request = json!({ "secret": secret, "kind": kind, "name": name, "csr": STANDARD.encode(csr) });
        let answer = serde_json::from_value(from.post(*n, "/enrol/v1", request).await?)?;
        let (dir, web, pin) = (self.states().join(&name), from.web(*n).to_string(), Secret::parse(&secret)?.pin());
        selvedge_link::state::prepare_dir(&dir)?;
        enrol::settle(answer, &key, Settled { web, pin, kind: *kind, name, secret_sha256: String::new() }, &dir)?;
        Ok(())
    }
}

/// The name of the user with this number.
pub fn user_name(n: usize) -> String {
    format!("u{n}@corp.test")
}

/// A segment with one TCP port, for [`Api::apply`].
pub fn segment(name: &str, host: &str, port: u16, connector_group: &str) -> Value {
    let (tcp, groups) = ([port.to_string()], [connector_group]);
    json!({ "Segment": { "name": name, "hosts": [host], "tcp": tcp, "connector_groups": groups } })
}

fn objects(size: Size, port: u16) -> Vec<Value> {
    let mut objects = vec![
        json!({ "Region": { "name": "here", "latitude": 50.1, "longitude": 8.7 } }),
        json!({ "Zone": { "name": "corp.test", "pass": true } }),
        json!({ "Site": { "name": "dc" } }),
    ];
    let groups = size.connector_groups();
    objects.extend((0..groups).map(|n| json!({ "ConnectorGroup": { "name": format!("c{n}"), "region": "here" } })));
    objects.extend(
        (0..size.segments).map(|n| segment(&format!("s{n}"), &size.host(n), port, &format!("c{}", n % groups))),
    );
    objects.extend((0..size.policies).map(|n| {
        let (group, segment) = (n % size.segments, (n + n / size.segments) % size.segments);
        let allow = json!({ "groups": [format!("g{group}")], "segments": [format!("s{segment}")] });
        json!({ "Policy": { "name": format!("p{n}"), "allow": allow } })
    }));
    objects
}

async fn each<T, F: Future<Output = anyhow::Result<T>>>(
    count: usize,
    work: impl Fn(usize) -> F,
) -> anyhow::Result<Vec<T>> {
    stream::iter(0..count).map(work).buffered(IN_FLIGHT).try_collect().await
}
