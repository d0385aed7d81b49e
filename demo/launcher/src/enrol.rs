//! Adds directories and machines to a running cluster.

use std::net::SocketAddr;
use std::path::Path;

use crate::Cli;

impl Cli {
    /// Creates a directory, and returns its SCIM token.
    pub async fn create_directory(&self, name: &str) -> anyhow::Result<String> {
        self.field(&["directory", "create", name, "--json"], "token").await
    }

    /// Creates a join token for one use. `target` is the machine's user, group, site or roles, or empty.
    pub async fn join_token(&self, kind: &str, name: &str, target: &str) -> anyhow::Result<String> {
        let mut create = vec!["key", "create", "--kind", kind, "--name", name, "--uses", "1", "--json"];
        if !target.is_empty() {
            create.extend(["--target", target]);
        }
        self.field(&create, "secret").await
    }

    /// Enrols a machine with a join token of this kind, and stores its identity in `state`.
    pub async fn enrol(
        &self,
        kind: &str,
        name: &str,
        token: &str,
        web: SocketAddr,
        state: &Path,
    ) -> anyhow::Result<()> {
        let (command, flag) = match kind {
            "device" => ("client", "--code"),
            "workload" => ("client", "--secret"),
            _ => (kind, "--secret"),
        };
        let state = format!("--state={}", state.display());
        self.ok(&[command, "enrol", "--web", &web.to_string(), flag, token, "--name", name, &state]).await.map(drop)
    }
}
