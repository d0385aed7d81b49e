//! A shop whose users sign in at a real OpenID Connect provider.

use std::net::SocketAddr;
use std::process::Command;

use selvedge_e2e::{free_ports, http_get, skip, tool, wait};
use serde_json::json;

use crate::shop::Shop;

/// Starts a shop without a connector, and returns it with the provider's address. `more` is added to the directory's
/// settings. `None` if this machine cannot run the provider.
pub fn shop(test: &str, brokers: usize, more: &str) -> Option<(Shop, SocketAddr)> {
    let Some(node) = tool("oidc-provider") else {
        skip(test, "oidc-provider");
        return None;
    };
    let env = [("SELVEDGE_BROKER_LOGIN_PRIVATE_PROVIDERS", "true"), ("OIDC_SECRET", "a secret")];
    let mut shop = Shop::prepare_with(brokers, env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec());
    let ([address], mut provider) = (free_ports(), Command::new(node));
    provider.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/provider.js")).arg(address.port().to_string());
    provider.args(shop.deployment.brokers.iter().map(|one| format!("https://{}/login/callback", one.web)));
    shop.deployment.keep("provider", provider);
    for user in shop.deployment.json(&["user", "list", "--json"])["users"].as_array().expect("users") {
        let name = user["user_name"].as_str().and_then(|name| name.split('@').next()).expect("a name");
        let path = format!("/scim/v2/Users/{}", user["id"].as_str().expect("an ID"));
        shop.patch(0, &path, json!([{ "op": "replace", "path": "externalId", "value": format!("id-{name}") }]));
    }
    wait("the provider", || http_get(address, "/control/nothing").is_some());
    let settings = format!(
        "kind: Directory\nname: people\nissuer: http://{address}\nclient_id: selvedge\nclient_secret: {{env: OIDC_SECRET}}\n{more}"
    );
    wait("the cluster's first key", || shop.deployment.apply(&settings).status.success());
    Some((shop, address))
}
