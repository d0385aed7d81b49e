//! Tests of the importer, and what they share: inputs on disk, and a cluster that decides with the result.

mod cases;
#[cfg_attr(not(feature = "interop"), allow(dead_code, reason = "only `make test-interop` runs these"))]
mod opentofu;
mod order;
mod removal;
mod tenant;

use std::collections::BTreeMap;

use selvedge_domain::command::{GroupFields, PutDirectory, UserFields};
use selvedge_domain::name::Host;
use selvedge_domain::policy::{self, Context, PolicyIndex, Principal, Request};
use selvedge_domain::rows::{self, Transport};
use selvedge_domain::segment::{Endpoint, SegmentIndex};
use selvedge_domain::state::IndexKey;
use selvedge_domain::testing::{self, NODE, Replica};
use selvedge_domain::{Actor, Body, Id, Outcome, State, document};

use super::{Imported, Source, Variables, zpa};

/// Name, directory, group and department.
const USERS: [(&str, &str, &str, &str); 4] = [
    ("ann", "corp", "staff", "Sales"),
    ("bob", "corp", "admins", "Finance"),
    ("eve", "partner", "staff", "Finance"),
    ("joe", "partner", "admins", "Sales"),
];

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % end as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

/// A cluster with [`USERS`].
struct Cluster {
    state: State,
    users: Vec<Id>,
}

impl Cluster {
    fn new() -> Self {
        let mut replica = Replica::new();
        for (name, token) in [("corp", 11), ("partner", 12)] {
            let directory = PutDirectory { name: name.into(), token_sha256: vec![token; 32] };
            replica.done(replica.owner(), Body::PutDirectory(directory));
        }
        let users = USERS.map(|(name, directory, group, department)| {
            let directory = replica.state.find::<rows::Directory>(IndexKey::name(directory)).unwrap();
            let actor = || Actor::directory(directory.id(), directory.generation);
            let attributes = format!(r#"{{"department": "{department}", "name": {{"familyName": "{name}"}}}}"#);
            let user = replica.done(actor(), Body::CreateUser(UserFields { attributes, ..testing::user(name) }))[0];
            let group = GroupFields { display_name: group.into(), external_id: String::new(), members: vec![user] };
            replica.done(actor(), Body::CreateGroup(group));
            user
        });
        Self { state: replica.state, users: users.into() }
    }

    /// Applies an import, and returns what it permits of `endpoints`, as `user host:port`.
    fn permitted(&self, imported: &Imported, endpoints: &[(&str, u16)]) -> Result<Vec<String>, String> {
        if imported.objects.is_empty() {
            return Ok(Vec::new());
        }
        let mut replica = Replica { state: self.state.clone(), changes: Default::default(), now_ms: 2_000_000 };
        if let Outcome::Refused(why) =
            replica.apply(NODE, replica.owner(), testing::apply(testing::objects(&yaml(imported))))
        {
            return Err(why.to_string());
        }
        let state = &replica.state;
        let (segments, policies) = (SegmentIndex::build(state), PolicyIndex::build(state));
        let mut permitted = Vec::new();
        for ((name, ..), user) in USERS.iter().zip(&self.users) {
            for (host, port) in endpoints {
                let endpoint = Endpoint { host: Host::parse(host).unwrap(), port: *port, transport: Transport::Tcp };
                let context = Context { client_type: "client".into(), ..Context::default() };
                let request = Request { principal: Principal::User(*user), endpoint, context };
                if policy::decide(state, &segments, &policies, &request).allowed {
                    permitted.push(format!("{name} {host}:{port}"));
                }
            }
        }
        Ok(permitted)
    }
}

fn yaml(imported: &Imported) -> String {
    imported.objects.iter().map(|object| document::yaml(object).unwrap()).collect::<Vec<_>>().join("---\n")
}

fn directory(files: &[(&str, &str)]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    dir
}

/// Imports a directory with these files. The identity providers that it has belong to the directories of [`USERS`].
fn import(files: &[(&str, &str)]) -> anyhow::Result<Imported> {
    let source = Source::read(&[directory(files).path().to_owned()], &Variables::default())?;
    let mut directories = BTreeMap::new();
    for (provider, directory) in [("Okta", "corp"), ("Entra", "partner")] {
        let mut names = source.resources.iter().flat_map(|resource| [resource.get("idp_name"), resource.get("name")]);
        if names.any(|name| name.known() == Some(provider)) {
            directories.insert(provider.to_owned(), directory.to_owned());
        }
    }
    zpa(&source, &directories)
}

fn import_tf(text: &str) -> Imported {
    import(&[("main.tf", text)]).unwrap_or_else(|error| panic!("{error:#}\n{text}"))
}
