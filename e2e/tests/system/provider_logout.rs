//! Back-channel logout from a real Keycloak, for a user whom it reads from OpenLDAP.

use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use selvedge_e2e::shop::{is_cut, session};
use selvedge_e2e::{Deployment, free_ports, text, tool, wait};
use serde_json::json;

use crate::keycloak::Keycloak;
use crate::login::{open, succeeded};

const ENTRY_UUID: &str = "c0000000-0000-4000-8000-000000000000";

#[test]
#[ignore = "interop"]
fn a_provider_logout_with_keycloak_cuts_the_session_of_an_ldap_user() {
    let (mut shop, mut identity, pin) = open(1, "");
    let url = format!("https://{}", shop.deployment.brokers[0].web);
    let keycloak = Keycloak::start("a secret", &[&format!("{url}/login/callback")]);
    keycloak.federate(start_slapd(&mut shop.deployment));
    // A synchroniser sets the same `externalId`.
    let operations = json!([{ "op": "replace", "path": "externalId", "value": ENTRY_UUID }]);
    shop.patch(0, &format!("/scim/v2/Users/{}", shop.ann), operations);
    let settings = json!({
        "kind": "Directory", "name": "people", "issuer": keycloak.issuer(), "client_id": "selvedge",
        "client_secret": { "env": "OIDC_SECRET" }, "claim": "ldap_id", "scopes": ["email", "profile"],
    });
    let applied = shop.deployment.apply(&settings.to_string());
    assert!(applied.status.success(), "{applied:?}");
    let tested = shop.deployment.json(&["directory", "test", "people", "--json"]);
    keycloak.send_logouts_to(tested["results"][0]["logout_uri"].as_str().expect("a logout URI"));

    let state = shop.deployment.path("laptop");
    let login = ["client", "login", &url, "--pin", &pin, "--browser", "--state", text(&state)];
    succeeded(&identity.log_in("cy", shop.deployment.command(&login)));
    wait("the connector", || shop.nc(&state, "shop.internal", shop.app.port()).0 == "HELLO\n");
    let mut live = session(shop.listener(&state));
    // Keycloak sends one logout for both sessions.
    let second = shop.deployment.path("desktop");
    let login = ["client", "login", &url, "--pin", &pin, "--browser", "--name", "desktop", "--state", text(&second)];
    succeeded(&identity.log_in("cy", shop.deployment.command(&login)));
    let mut other = session(shop.listener(&second));
    keycloak.sign_out("cy");
    assert!(is_cut(&mut live) && is_cut(&mut other));
    // Revalidation would cut the session too, so the record has to show what did.
    let record = shop.deployment.record("admin.change", |record| record["action"] == "logout.provider");
    assert_ne!(record["unchanged"], true, "{record}");
    assert_eq!(record["actor_name"], "ann@test.example");
    let audit = shop.deployment.ok(&["audit", "show"]);
    assert!(audit.contains("was signed out by their identity provider"), "{audit}");
}

fn start_slapd(deployment: &mut Deployment) -> SocketAddr {
    let slapd = tool("slapd");
    let schemas = slapd.with_file_name("root").join("etc/ldap/schema");
    let dir = deployment.path("ldap");
    std::fs::create_dir(&dir).expect("a directory for slapd");
    let includes =
        ["core", "cosine", "inetorgperson"].map(|name| format!("include {}/{name}.schema\n", text(&schemas)));
    let config = format!("{}database ldif\nsuffix dc=example\ndirectory {}\n", includes.concat(), text(&dir));
    std::fs::write(dir.join("config"), config).expect("the configuration");
    let entries = format!(
        "dn: dc=example\nobjectClass: domain\ndc: example\n\ndn: uid=cy,dc=example\nobjectClass: inetOrgPerson\n\
         uid: cy\ncn: Cy\nsn: Example\nmail: cy@example.com\nuserPassword: secret\nentryUUID: {ENTRY_UUID}\n"
    );
    std::fs::write(dir.join("entries"), entries).expect("the entries");
    let loaded = Command::new(&slapd).current_dir(&dir).args(["-T", "add", "-f", "config", "-l", "entries"]).status();
    assert!(loaded.expect("slapd").success());
    let [address] = free_ports();
    let mut server = Command::new(&slapd);
    server.args(["-f", text(&dir.join("config")), "-d", "0", "-h", &format!("ldap://{address}")]);
    deployment.keep("slapd", server);
    wait("slapd", || TcpStream::connect(address).is_ok());
    address
}
