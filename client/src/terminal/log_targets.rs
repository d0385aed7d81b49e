//! Log filters name modules. This keeps those that were written for released builds working.

/// The crates of everything that dials out, which released builds logged as `selvedge_connector`.
pub(super) const ENDS: [&str; 7] = [
    "selvedge_link",
    "selvedge_connector",
    "selvedge_session",
    "selvedge_client",
    "selvedge_gateway",
    "selvedge_portal",
    "selvedge_agent",
];

/// A module in released builds, and where its code is. Every entry that fits applies.
const MOVED: &[(&str, &str)] = &[
    ("selvedge_broker::audit", "selvedge_broker_audit"),
    ("selvedge_broker::edge", "selvedge_broker_edge"),
    ("selvedge_broker::web", "selvedge_broker_web"),
    ("selvedge_broker::web", "selvedge_broker_console"),
    ("selvedge_broker::web::console", "selvedge_broker_console"),
    ("selvedge_broker::decision", "selvedge_broker_core::decision"),
    ("selvedge_broker::issuer", "selvedge_broker_core::issuer"),
    ("selvedge_broker::routing", "selvedge_broker_core::routing"),
    ("selvedge_broker::secrets", "selvedge_broker_core::secrets"),
    ("selvedge_broker::simulation", "selvedge_broker_audit::simulation"),
    ("selvedge_broker::usage", "selvedge_broker_audit::usage"),
    ("selvedge_broker::splice", "selvedge_broker_edge::splice"),
    ("selvedge_broker::oidc", "selvedge_broker_web::oidc"),
    ("selvedge_broker::saml", "selvedge_broker_web::saml"),
    ("selvedge_connector::link", "selvedge_link"),
    ("selvedge_connector::connector", "selvedge_connector"),
    ("selvedge_connector::client", "selvedge_client"),
    ("selvedge_connector::client", "selvedge_session"),
    ("selvedge_client", "selvedge_session"),
    ("selvedge_connector::gateway", "selvedge_gateway"),
    ("selvedge_connector::portal", "selvedge_portal"),
    ("selvedge_connector::agent", "selvedge_agent"),
    ("selvedge_connector::dns", "selvedge_session::dns"),
    ("selvedge_connector::os", "selvedge_client::os"),
    ("selvedge_connector::up", "selvedge_client::up"),
];

/// The folders into which the edge's modules were grouped.
const EDGE_FOLDERS: [&str; 8] = ["caller", "registry", "verdict", "session", "names", "roles", "server", "peers"];

/// Adds, for each directive that names a module which has moved, the same directive for its new place.
pub(super) fn translate(filter: &str) -> String {
    let added = filter.split(',').flat_map(|directive| {
        let (target, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        successors(target).into_iter().map(move |successor| format!("{successor}{rest}"))
    });
    // Of two directives for the same target, the later one counts.
    added.chain([filter.to_owned()]).collect::<Vec<_>>().join(",")
}

fn successors(target: &str) -> Vec<String> {
    if target == "selvedge_connector" {
        return ENDS.map(str::to_owned).into();
    }
    if let Some(module) = target.strip_prefix("selvedge_broker::edge::") {
        let grouped = EDGE_FOLDERS.map(|folder| format!("selvedge_broker_edge::{folder}::{module}"));
        return grouped.into_iter().chain([format!("selvedge_broker_edge::{module}")]).collect();
    }
    MOVED.iter().filter_map(|(old, new)| Some(format!("{new}{}", target.strip_prefix(old)?))).collect()
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn shows_debug(filter: &str, target: &str) -> bool {
        translate(filter).parse::<Targets>().unwrap().would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn a_filter_for_a_released_build_selects_the_same_code() {
        for (filter, target) in [
            ("selvedge_broker=debug", "selvedge_broker_edge::session::opens"),
            ("info,selvedge_broker::edge=debug", "selvedge_broker_edge::session::opens"),
            ("selvedge_broker::edge::opens=debug", "selvedge_broker_edge::session::opens"),
            ("selvedge_broker::edge::ground=debug", "selvedge_broker_edge::ground"),
            ("selvedge_broker::web::scim=debug", "selvedge_broker_web::scim::user"),
            ("selvedge_broker::web=debug", "selvedge_broker_console::live"),
            ("selvedge_client=debug", "selvedge_session::moves"),
            ("selvedge_connector::client::attempt=debug", "selvedge_session::attempt"),
            ("selvedge_connector=debug", "selvedge_gateway::tcp"),
            ("selvedge_connector::link::stream", "selvedge_link::stream"),
        ] {
            assert!(shows_debug(filter, target), "{filter}");
            assert!(!shows_debug(filter, "selvedge_cluster::lease"), "{filter}");
        }
    }

    #[test]
    fn a_directive_for_a_new_name_outranks_a_translated_one() {
        assert!(!shows_debug("selvedge_link=warn,selvedge_connector=debug", "selvedge_link::stream"));
    }
}
