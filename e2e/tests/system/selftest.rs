//! `client selftest`, in namespaces of the test's own.

use std::process::Command;

use selvedge_e2e::network::{RESOLV_CONF, internet, is_inside, resolv_conf, sh};
use selvedge_e2e::{binary, said, text};
use serde_json::Value;

#[test]
fn every_step_is_tried_a_broken_one_is_named_and_the_machine_is_restored() {
    if !is_inside("selftest::every_step_is_tried_a_broken_one_is_named_and_the_machine_is_restored") {
        return;
    }
    internet();
    sh("ip link add lan type veth peer name router; ip address add 192.168.7.2/24 dev lan; ip link set lan up");
    let network = || sh("ip -br link; ip -4 route show table all; ip rule");
    let before = network();
    let run = |rights: &str, option: &str| {
        let mut command = Command::new("setpriv");
        let output = command.args([rights, text(binary()), "client", "selftest", option]).output().unwrap();
        assert_eq!((resolv_conf(), network()), (RESOLV_CONF.to_owned(), before.clone()));
        (output.status.code(), said(&output))
    };
    let names = |json: &str, list: &str, ok: bool| {
        let steps = serde_json::from_str::<Value>(json).expect(json)[list].as_array().unwrap().clone();
        let names = steps.iter().filter(|step| step["ok"] == ok).map(|step| step["step"].as_str().unwrap());
        names.collect::<Vec<_>>().join(" ")
    };

    let (code, json) = run("--no-new-privs", "--json");
    let all = "state socket caller posture network device packets route resolver restore";
    assert_eq!((code, &*names(&json, "steps", true)), (Some(0), all), "{json}");

    let (code, json) = run("--bounding-set=-net_admin", "--json");
    assert_eq!((code, &*names(&json, "skipped", false)), (Some(0), "device"), "{json}");
    let (code, shown) = run("--bounding-set=-net_admin", "--all");
    assert!(code == Some(1) && shown.contains("has to run as root"), "{shown}");

    std::fs::write("/etc/nsswitch.conf", "hosts: files\n").unwrap();
    let (code, json) = run("--no-new-privs", "--json");
    assert_eq!((code, &*names(&json, "steps", false)), (Some(1), "resolver"), "{json}");
}
