//! A shop whose users sign in at a real OpenID Connect provider.

use std::net::SocketAddr;

use jiff::Timestamp;
use selvedge_e2e::shop::{Shop, provider_env};
use selvedge_e2e::{tool, wait};
use serde_json::json;

/// Starts a shop without a connector, and returns it with the provider's address. `more` is added to the directory's
/// settings.
pub fn shop(brokers: usize, more: &str) -> (Shop, SocketAddr) {
    Shop::prepare_with(brokers, provider_env()).with_provider(&tool("oidc-provider"), more)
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
