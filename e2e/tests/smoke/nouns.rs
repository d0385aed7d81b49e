//! `list`, `show`, `create` and `delete`, with names and URLs in place of IDs.

use selvedge_e2e::{Deployment, binary, said, text, use_own_loopback};
use serde_json::{Value, json};

struct Admin(Deployment);

impl Admin {
    fn start() -> Self {
        use_own_loopback();
        Self(Deployment::start(binary(), 1))
    }

    fn json(&self, words: &str) -> Value {
        self.0.json(&Vec::from_iter(words.split(' ').chain(["-o", "json"])))
    }

    fn fails(&self, words: &str, why: &str) {
        let output = self.0.run(&Vec::from_iter(words.split(' ')));
        assert!(!output.status.success() && said(&output).contains(why), "{words}: {}", said(&output));
    }
}

#[test]
fn an_application_is_managed_by_name_or_url_and_deleting_it_lets_nobody_in() {
    let admin = Admin::start();
    admin.json("user create ann --group sales");
    admin.json("app create wiki --host wiki.corp.test --port 443");
    admin.fails("explain --user ann wiki", "denied");
    admin.json("app create https://ann:secret@wiki.corp.test/start --name wiki --allow sales");
    assert!(!admin.0.says("revision list").contains("secret"));
    assert_eq!(admin.json("app list")["applications"][0]["tcp"], json!(["443"]));
    for target in ["wiki", "wiki.corp.test", "wiki.corp.test:443", "https://wiki.corp.test/a?b"] {
        assert_eq!(admin.json(&format!("app show {target}"))["policies"], json!(["wiki"]));
        assert_eq!(admin.json(&format!("policy who-can {target}"))["principals"][0]["name"], "ann");
    }
    admin.fails("app delete wiki.corp.test:80", "not found");
    admin.fails("policy create WIKI --app wiki --user ann", "already exists");
    admin.json("policy create not-ann --app wiki --deny-user ann");
    admin.fails("explain --user ann https://wiki.corp.test", "not-ann");

    admin
        .0
        .apply_lines("{kind: Segment, name: wide, hosts: ['*.corp.test'], tcp: ['443'], connector_groups: [default]}");
    admin.fails("app delete wiki", "access to `wide`");
    admin.json("app delete wide");
    admin.fails("app delete wiki", "not-ann");
    admin.json("policy delete not-ann");
    admin.json("app delete wiki");
    let left = admin.0.json(&["get", "--json"]);
    let kinds = Vec::from_iter(left["objects"].as_array().unwrap().iter().map(|object| &object["kind"]));
    assert_eq!(kinds, ["Region", "ConnectorGroup", "Group"]);
}

#[test]
fn a_name_works_like_an_id_unless_it_is_ambiguous() {
    let admin = Admin::start();
    admin.json("user create ann");
    admin.json("group create Sales");
    admin.json("group add-member sales ann");
    admin.fails("group create sales", "already exists");
    admin.fails("group add-member slaes ann", "not found");
    assert_eq!(admin.json("group show sales")["users"], json!(["ann"]));
    assert_eq!(admin.json("user show ann")["groups"], json!(["Sales"]));

    let scim = admin.0.directory("corp");
    admin.0.group(&scim, "Sales", &[]);
    admin.fails("group role Sales helpdesk", "2 groups match");
    admin.fails("group delete corp/Sales", "managed by directory `corp`");
    admin.json("group role corp/Sales helpdesk");
    assert_eq!(admin.json("group show local/Sales")["role"], "none");
    admin.json("group delete local/Sales");
    assert_eq!(admin.json("group show Sales")["role"], "helpdesk");

    let token = admin.json("token create ci --role reporter");
    let whoami = || {
        said(&admin.0.command(&["whoami"]).env("SELVEDGE_TOKEN", token["token"].as_str().unwrap()).output().unwrap())
    };
    assert!(whoami().contains("reporter"), "{}", whoami());
    admin.json("token revoke ci");
    assert!(whoami().contains("revoked"), "{}", whoami());
    assert_eq!(admin.json("status")["cluster"]["brokers"], 1);
    assert_eq!(admin.json("broker list")["brokers"][0]["node"], admin.json("broker show b1")["node"]);
    assert_eq!(admin.json("policy test")["tests"]["passed"], 0);
}

#[test]
fn a_deleted_device_is_told_that_it_was_revoked() {
    let admin = Admin::start();
    admin.json("user create ann");
    let laptop = admin.0.client("laptop", "ann");
    admin.0.client("desktop", "ann");
    admin.fails(&format!("request create 10.0.0.1:22 --reason test --state {}", text(&laptop)), "no such application");
    admin.json("app create db 10.0.0.2:5432 --user ann");
    admin.json("app create hidden 10.0.0.3:5432");
    let apps = admin.json(&format!("client apps --state {}", text(&laptop)));
    assert_eq!(Vec::from_iter(apps["applications"].as_array().unwrap().iter().map(|app| &app["name"])), ["db"]);
    admin.json("device delete laptop");
    admin.json("policy what-can ann");
    admin.fails("request approve ann", "--for");
    admin.fails("device show laptop", "not found");
    assert_eq!(admin.json("device show desktop")["revoked"], false);
    admin.fails(&format!("client why 10.0.0.1:22 --state {}", text(&laptop)), "revoked");
}
