//! Sign-in with GitHub, against the stand-in `github.js`.

use std::process::Command;

use selvedge_e2e::{said, tool, wait};

use crate::login::succeeded;
use crate::person::Person;
use crate::vendors::Signing;

pub fn start() -> Signing {
    let mut github = Command::new(tool("oidc-provider"));
    let mut signing = Signing::prepare("a secret");
    github.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/login/github.js")).arg(signing.provider.port().to_string());
    signing.shop.deployment.keep("github", github);
    signing.identity.control("fault/none");
    let deployment = &signing.shop.deployment;
    for (client, organisation, verdict) in [
        ("wrong", "acme", "rejects `client_id`"),
        ("selvedge", "amce", "check `github_organisation`"),
        ("selvedge", "acme", "accepts the client ID"),
    ] {
        let settings = format!(
            "kind: Directory\nname: github\nissuer: http://{}\ngithub_organisation: {organisation}\n\
             client_id: {client}\nclient_secret: {{env: OIDC_SECRET}}",
            signing.provider
        );
        wait("the cluster's first key", || deployment.apply(&settings).status.success());
        let tested = said(&deployment.run(&["directory", "test", "github"]));
        assert!(tested.contains(verdict), "{tested}");
    }
    let applied = deployment.apply("{kind: Policy, name: staff, allow: {groups: [github/staff]}}");
    assert!(applied.status.success(), "{}", said(&applied));
    signing
}

/// After the first sign-in: confirms the team that the policy waits for, as the CLI suggests.
pub fn confirm_team(signing: &Signing) {
    let allow = |team: &str| {
        let policy = format!("{{kind: Policy, name: staff, allow: {{groups: ['{team}']}}}}");
        let applied = signing.shop.deployment.apply(&policy);
        assert!(applied.status.success(), "{}", said(&applied));
        said(&applied)
    };
    let warning = allow("github/staff");
    let exact = warning.split('`').find(|quoted| quoted.starts_with("github/staff#"));
    allow(exact.unwrap_or_else(|| panic!("no ID in: {warning}")));
}

fn is_refused(signing: &mut Signing, setting: &str, why: &str) {
    signing.identity.control(setting);
    let (output, _) = signing.log_in(&[]);
    assert!(!output.status.success() && said(&output).contains(why), "{setting}: {}", said(&output));
}

/// Signs in to the console with a team's role, past a second directory that asks for an e-mail address.
fn open_console(signing: &Signing, url: &str) -> Person {
    let deployment = &signing.shop.deployment;
    deployment.ok(&["group", "role", "staff", "helpdesk"]);
    let other = format!("{{kind: Directory, name: other, issuer: 'http://{}', client_id: c}}", signing.provider);
    assert!(deployment.apply(&other).status.success());
    let mut person = Person::start();
    person.does(&["open", url]);
    person.does(&["click", "Continue with your account"]);
    person.does(&["click", "Sign in with GitHub"]);
    assert!(person.does(&["see", "CLI equivalent"]).contains("octocat2"));
    person
}

#[test]
#[ignore = "interop"]
fn access_follows_the_membership_and_teams_of_a_github_organisation() {
    let mut signing = start();
    is_refused(&mut signing, "fault/scope", "`read:org` was not granted");
    is_refused(&mut signing, "fault/page", "502");
    is_refused(&mut signing, "fault/sso", "SAML single sign-on");
    signing.identity.control("fault/none");
    is_refused(&mut signing, "membership/pending", "not an active member");
    is_refused(&mut signing, "membership/billing_manager", "not an active member");
    signing.identity.control("membership/member");
    succeeded(&signing.log_in(&[]));
    confirm_team(&signing);
    signing.gets_in();

    for (setting, logged) in [("fault/page", "cannot revalidate a sign-in"), ("limited/1", "GitHub rate limit")] {
        signing.identity.control(setting);
        wait(logged, || signing.shop.deployment.log_of(0).contains(logged));
        signing.gets_in();
    }

    // The first user's rate limit must not delay the checks of the second.
    signing.identity.control("fault/none");
    signing.identity.control("user/2");
    succeeded(&signing.log_in(&[]));
    signing.gets_in();
    for setting in ["period/1", "organisation/renamed", "team/guests"] {
        signing.identity.control(setting);
    }
    wait("the loss of the team", || signing.answer().contains("no such name"));
    signing.identity.control("fault/stray");
    signing.identity.control("team/developers");
    signing.gets_in();

    let console = format!("https://{}/console", signing.shop.deployment.brokers[0].web);
    let mut person = open_console(&signing, &console);

    signing.identity.control("membership/none");
    wait("the end of access", || !signing.answer().starts_with("HELLO"));
    person.does(&["open", &console]);
    person.does(&["click", "Continue with your account"]);
    person.does(&["click", "Sign in with GitHub"]);
    person.does(&["see", "not an active member"]);
}
