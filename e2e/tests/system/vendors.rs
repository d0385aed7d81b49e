//! Logins at providers that only run as services. `vendors.js` replays what their documentation describes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use selvedge_e2e::shop::Shop;
use selvedge_e2e::{free_ports, http_get, said, text, tool, wait};

use crate::login::{Identity, succeeded};

/// A shop whose only user with a login is created by it, as `new@test.example`.
pub struct Signing {
    pub shop: Shop,
    pub identity: Identity,
    pub provider: SocketAddr,
    pub state: PathBuf,
}

impl Signing {
    pub fn prepare(secret: &str) -> Self {
        let env = [("SELVEDGE_BROKER_LOGIN_PRIVATE_PROVIDERS", "true"), ("OIDC_SECRET", secret)];
        let mut shop = Shop::prepare_with(1, env.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec());
        shop.deployment.connector("connector", &["shop.internal"]);
        let ([provider], state) = (free_ports(), shop.deployment.path("laptop"));
        Self { identity: Identity::start(provider), shop, provider, state }
    }

    fn start(more: &str) -> Self {
        let node = tool("oidc-provider");
        let (mut signing, mut vendor) = (Self::prepare("a secret"), Command::new(node));
        vendor
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/vendors.js"))
            .arg(signing.provider.port().to_string());
        signing.shop.deployment.keep("vendor", vendor);
        signing.identity.control("age/0");
        signing.trust(&format!("client_id: selvedge\nclient_secret: {{env: OIDC_SECRET}}\n{more}"));
        signing
    }

    /// Applies the directory, with these further settings.
    pub fn trust(&self, more: &str) {
        let settings = format!(
            "kind: Directory\nname: people\nissuer: http://{}\ncreate_users: true\ndomains: [test.example]\n{more}",
            self.provider
        );
        wait("the cluster's first key", || self.shop.deployment.apply(&settings).status.success());
    }

    pub fn permit(&self, when: &str) {
        let applied = self
            .shop
            .deployment
            .apply(&format!("{{kind: Policy, name: new, allow: {{users: [new@test.example], when: {when}}}}}"));
        assert!(applied.status.success(), "{}", said(&applied));
    }

    pub fn log_in(&mut self, more: &[&str]) -> (Output, String) {
        let deployment = &self.shop.deployment;
        let (url, contexts) =
            (format!("https://{}", deployment.brokers[0].web), deployment.json(&["context", "list", "--json"]));
        let pin = contexts["contexts"][0]["pin"].as_str().expect("a pin");
        let login = ["client", "login", &url, "--pin", pin, "--browser", "--state", text(&self.state)];
        self.identity.log_in("new", deployment.command(&[&login, more].concat()))
    }

    /// What the application answers, or else why it does not.
    pub fn answer(&self) -> String {
        let (out, err, _) = self.shop.nc(&self.state, "shop.internal", self.shop.app.port());
        out + &err
    }

    pub fn gets_in(&self) {
        wait("access", || self.answer().starts_with("HELLO"));
    }

    fn refreshes(&self) -> String {
        let answer = http_get(self.provider, "/refreshes").expect("the provider answers");
        answer.split_once("\r\n\r\n").map_or(answer.clone(), |(_, body)| body.to_owned())
    }
}

#[test]
#[ignore = "interop"]
fn a_login_is_as_old_as_the_provider_says_and_never_recent_if_it_does_not_say() {
    let mut signing = Signing::start("");
    signing.permit("{login_within: 5m}");
    // Entra ID sends `auth_time` only if it is asked for `max_age`.
    signing.identity.control("age/3600");
    succeeded(&signing.log_in(&[]));
    assert!(signing.answer().contains("sign in again"), "{}", signing.answer());
    succeeded(&signing.log_in(&[]));
    signing.gets_in();
    // Google's session may be older than a login can last, and it does not ask again.
    signing.identity.control("age/3000000");
    for session in ["remembers", "silent"] {
        signing.identity.control(&format!("session/{session}"));
        succeeded(&signing.log_in(&[]));
        signing.permit("{login_within: 5m}");
        assert!(signing.answer().contains("sign in again"), "{session}: {}", signing.answer());
        signing.permit("{platform: [linux]}");
        signing.gets_in();
    }
}

#[test]
#[ignore = "interop"]
fn a_user_is_sent_to_get_the_method_or_level_that_a_policy_requires() {
    let mut signing = Signing::start("step_up: {mfa: two-factors}");
    for (when, flag, value) in
        [("{login_method: [mfa]}", "--method", "mfa"), ("{login_level: [two-factors]}", "--level", "two-factors")]
    {
        signing.permit(when);
        succeeded(&signing.log_in(&[]));
        let answer = signing.answer();
        assert!(answer.contains(&format!("run `selvedge client login {flag} {value}`")), "{answer}");
        succeeded(&signing.log_in(&[flag, value]));
        signing.gets_in();
    }
    let (refused, _) = signing.log_in(&["--method", "hwk"]);
    assert!(
        !refused.status.success() && said(&refused).contains("the identity provider reported `pwd`"),
        "{}",
        said(&refused)
    );
    signing.gets_in();
}

#[test]
#[ignore = "interop"]
fn groups_come_with_their_scope_and_a_refused_scope_is_given_up() {
    let mut signing = Signing::start("claims: {teams: groups}");
    signing.permit("{attributes: {teams: [staff]}}");
    signing.identity.control("offline/refused");
    succeeded(&signing.log_in(&[]));
    signing.gets_in();

    signing.permit("{platform: [linux]}");
    assert!(
        signing
            .shop
            .deployment
            .apply("{kind: Policy, name: no, deny: {when: {attributes: {teams: [staff]}}}}")
            .status
            .success()
    );
    signing.identity.control("offline/allowed");
    for groups in ["groups/dropped", "scope/omitted", "groups/refused"] {
        signing.identity.control(groups);
        succeeded(&signing.log_in(&[]));
        assert!(signing.answer().contains("no such name"), "{groups}: {}", signing.answer());
    }
    let before = signing.refreshes();
    wait("a check of the login, which has its refresh token", || signing.refreshes() > before);
}

#[test]
#[ignore = "interop"]
fn a_blocked_user_is_signed_out_and_a_provider_that_limits_requests_is_left_alone() {
    let mut signing = Signing::start("");
    signing.permit("{platform: [linux]}");
    succeeded(&signing.log_in(&[]));
    signing.gets_in();
    signing.identity.control("tokens/blocked");
    wait("the end of the login", || signing.answer().contains("sign in"));

    signing.identity.control("tokens/issued");
    succeeded(&signing.log_in(&[]));
    signing.identity.control("tokens/limited");
    wait("the refusal", || signing.shop.deployment.log_of(0).contains("it returned 429"));
    let before = signing.refreshes();
    // Longer than any pause that a broker of a test chooses by itself.
    std::thread::sleep(Duration::from_secs(4));
    assert_eq!(signing.refreshes(), before);
    signing.gets_in();

    signing.identity.control("tokens/down");
    let tested = signing.shop.deployment.run(&["directory", "test", "people"]);
    assert!(!tested.status.success() && said(&tested).contains("503"), "{}", said(&tested));
}
