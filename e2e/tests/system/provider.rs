//! A shop whose users sign in at a real OpenID Connect provider.

use std::net::SocketAddr;
use std::process::Command;

use jiff::Timestamp;
use selvedge_e2e::shop::Shop;
use selvedge_e2e::{free_ports, http_get, tool, wait};
use serde_json::json;

/// Starts a shop without a connector, and returns it with the provider's address. `more` is added to the directory's
/// settings.
pub fn shop(brokers: usize, more: &str) -> (Shop, SocketAddr) {
    let node = tool("oidc-provider");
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
    (shop, address)
}

/// A policy for `sales` under which every login so far is too old, and no later one ever is. With a limit of a few seconds,
/// a new login could get too old on the provider's last pages.
pub fn only_new_logins(name: &str, segment: &str) -> String {
    // Providers give the time of a login in whole seconds.
    let from = Timestamp::from_second(Timestamp::now().as_second() + 1).expect("a valid time");
    wait("the next second", || Timestamp::now() >= from);
    let cedar = format!(
        r#"permit(principal in Group::"sales", action, resource in Segment::"{segment}") when {{
        context has auth_age && context.auth_age <= context.clock.now.durationSince(datetime("{from}")).toSeconds() }};"#
    );
    json!({ "kind": "Policy", "name": name, "cedar": cedar }).to_string()
}
