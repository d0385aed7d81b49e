//! Leavers, renames and incomplete listings in OpenLDAP and a Samba domain controller.

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use selvedge_e2e::wait;

use super::office::{Office, SETTINGS, assert_open};

const APPLIED: i32 = 0;
const HELD: i32 = 1;
const FAILED: i32 = 2;
/// Ann after her rename and move.
const LEE: &str = r"'cn=Lee\, Ann,ou=west,ou=staff'";

#[test]
#[ignore = "interop"]
fn openldap_faults_remove_nobody() {
    let Some(mut office) = Office::start("sync::ldap::openldap_faults_remove_nobody", "slapd") else { return };
    assert_eq!(office.scim("Groups")["totalResults"], 2);
    assert_eq!(office.user("ann")["groups"][0]["display"], "sales");
    assert_eq!(office.user("bob")["groups"][0]["display"], "last");
    office.sync(&SETTINGS.replace("ldaps://127.0.0.1:636", "ldap://127.0.0.1"), APPLIED);

    let limited = SETTINGS.replace("reader", "limited");
    let filtered = format!("{SETTINGS}user_filter = '(!(cn=hal))'");
    office.assert_refused(&limited, FAILED, "size limit");
    office.assert_refused(&SETTINGS.replace("reader", "expired"), FAILED, "password has expired");
    office.assert_refused(&SETTINGS.replace("ca = ", "# "), FAILED, "UnknownIssuer");
    // The server's own certificate needs no matching name.
    office.sync(&SETTINGS.replace("ldap-ca.pem", "ldap.pem").replace("127.0.0.1", "localhost"), APPLIED);
    office.assert_refused(&SETTINGS.replace("636", &relay_that_breaks_off().to_string()), FAILED, "broke off");
    // The second server takes over.
    office.assert_refused(&SETTINGS.replace("637", &relay_that_breaks_off().to_string()), APPLIED, "broke off");
    office.assert_refused(&filtered, HELD, "filter");
    office.change("entry ou=far 'objectClass: referral' 'objectClass: extensibleObject' 'ref: ldap://127.0.0.1/ou=far' | as_admin ldapadd -M");
    office.assert_refused(SETTINGS, FAILED, "referral");
    office.change("as_admin ldapdelete -M ou=far,$base");

    // Disabling works beyond the size limit, and outside the selection while other changes are held.
    office.change("replace cn=gus,ou=staff shadowExpire 1");
    office.sync(&limited, FAILED);
    assert_eq!(office.user("gus")["active"], false);
    office.change("replace cn=fay,ou=staff shadowExpire 1; move cn=fay,ou=staff cn=fay ou=other");
    office.sync(&filtered, HELD);
    assert_eq!(office.user("fay")["active"], false);

    office.deployment.ok(&["directory", "confirm", "people"]);
    office.sync(&filtered, APPLIED);
    assert_eq!(office.user("hal")["active"], false);

    office
        .change("move ou=staff ou=moved ou=other; entry ou=staff 'objectClass: organizationalUnit' | as_admin ldapadd");
    office.assert_refused(&filtered, HELD, "no users");
    let service = office.command(&filtered);
    office.deployment.keep("sync", service);
    wait("the service", || office.deployment.get("directories/people/sync")["running"] == true);
    office.assert_refused(&filtered, FAILED, "another");
}

#[test]
#[ignore = "interop"]
fn openldap_faults_and_holds_delay_no_deleted_user() {
    const NAME: &str = "sync::ldap::openldap_faults_and_holds_delay_no_deleted_user";
    let Some(office) = Office::start(NAME, "slapd") else { return };
    let no_groups = SETTINGS.replace("group_base = 'ou=staff", "group_base = 'ou=typo");
    let no_users = SETTINGS.replace("user_base = 'ou=staff", "user_base = 'ou=typo");
    let filtered = format!("{SETTINGS}user_filter = '(!(cn=dan))'");
    let narrowed = SETTINGS.replace("\nbase = '", "\nbase = 'ou=staff,");
    office.assert_refused(&format!("{SETTINGS}attributes.id = 'cn'"), HELD, "mapping changed");
    office.change("move cn=cat,ou=staff cn=cat ou=other");
    for (name, settings, exit_code) in
        [("hal", no_groups, FAILED), ("gus", no_users, FAILED), ("fay", filtered, HELD), ("eve", narrowed, HELD)]
    {
        office.change(&format!("as_admin ldapdelete cn={name},ou=staff,$base"));
        office.sync(&settings, exit_code);
        assert_eq!([name, "cat", "dan"].map(|name| office.user(name)["active"] == true), [false, true, true], "{name}");
        assert_eq!(office.member_count("sales"), 1);
    }
}

#[test]
#[ignore = "interop"]
fn openldap_keeps_identities_and_cuts_a_leaver() {
    const NAME: &str = "sync::ldap::openldap_keeps_identities_and_cuts_a_leaver";
    let Some(mut office) = Office::start(NAME, "slapd") else { return };
    // A member who never resolves must not fail the runs.
    office.change("replace cn=g1,ou=other memberUid nobody");
    rename_then_disable(&mut office, "uid", "cn", "pwdAccountLockedTime 000001010000Z");
}

#[test]
#[ignore = "interop"]
fn samba_keeps_identities_and_cuts_a_leaver() {
    const NAME: &str = "sync::ldap::samba_keeps_identities_and_cuts_a_leaver";
    let Some(mut office) = Office::start(NAME, "samba") else { return };
    assert_eq!(office.scim("Users")["totalResults"], 8, "computers are not users");
    assert_eq!(office.member_count("all"), 8, "through their primary group");
    assert_eq!(office.member_count("sales"), 1, "not through a distribution list");
    let ann = office.change("samba-tool user show ann --configfile=/mnt/dc/etc/smb.conf");
    assert!(ann.contains(&format!("objectGUID: {}", office.user("ann")["externalId"].as_str().unwrap())), "{ann}");
    office.assert_refused(&SETTINGS.replace("reader", "expired"), FAILED, "password has expired");
    rename_then_disable(&mut office, "userPrincipalName", "sAMAccountName", "userAccountControl 546");

    // Three pages of users, and two ranges of members.
    office.change("add_large_group 1010; replace cn=bob,ou=staff accountExpires 132000000000000000");
    office.sync(SETTINGS, APPLIED);
    assert_eq!(office.member_count("large"), 1_010);
    assert_eq!(office.user("bob")["active"], false);

    office.change("as_admin ldapdelete cn=hal,ou=staff,$base");
    office.sync(&format!("{SETTINGS}user_filter = '(!(cn=gus))'"), HELD);
    assert_eq!(["hal", "gus"].map(|name| office.user(name)["active"] == true), [false, true]);
}

#[test]
#[ignore = "interop"]
fn openldap_changes_lift_no_deny() {
    let Some(office) = Office::start("sync::ldap::openldap_changes_lift_no_deny", "slapd") else { return };
    let deployment = &office.deployment;
    deployment
        .apply_lines("{kind: Policy, name: no-temps, deny: {groups: [last, people/temps]}, waits_for: [people/temps]}");

    // The name `temps` is taken, and Cat's title changes in the run in which she joins two groups.
    office.create_group("temps");
    office.change(
        "entry cn=temps,ou=staff 'objectClass: groupOfNames' \"member: cn=cat,ou=staff,$base\" | as_admin ldapadd
         replace cn=sales,ou=staff member cn=cat,ou=staff,$base; replace cn=cat,ou=staff title lead",
    );
    assert!(office.sync(SETTINGS, APPLIED).contains("is not unique"));
    let cat = office.user("cat");
    assert_eq!(cat["title"], "lead");
    let temps = office.scim("Groups?filter=displayName sw \"temps (\"")["Resources"][0].clone();
    assert_eq!(temps["members"][0]["value"], cat["id"]);
    assert!(office.scim("Sync/denied-groups").as_array().unwrap().contains(&temps["id"]));
    let written = [temps, cat, office.group("sales")].map(|it| it["meta"]["lastModified"].to_string());
    assert!(written.is_sorted(), "{written:?}");

    // Nothing updates `memberUid`.
    office.change("replace cn=bob,ou=staff uid rob@test.example");
    assert!(office.sync(SETTINGS, HELD).contains("`bob@test.example`, which does not exist"));
    assert_eq!(office.user("rob")["groups"][0]["display"], "last");
    deployment.ok(&["directory", "confirm", "people"]);
    office.sync(SETTINGS, APPLIED);
    assert_eq!(office.member_count("last"), 0);

    // A member who exists outside the selection holds nothing.
    office.change("replace cn=temps,ou=staff member cn=reader,$base");
    office.sync(SETTINGS, APPLIED);
    assert_eq!(office.user("cat")["groups"].as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "interop"]
fn openldap_groups_and_attributes_that_vanish_lift_no_deny() {
    const NAME: &str = "sync::ldap::openldap_groups_and_attributes_that_vanish_lift_no_deny";
    let Some(office) = Office::start(NAME, "slapd") else { return };
    let deployment = &office.deployment;
    deployment.apply_segments(&[("ledger", "ledger.internal", 443)]);
    deployment.apply_lines(
        "{kind: Policy, name: all, cedar: 'permit(principal, action, resource);'}
         {kind: Policy, name: no-sales, deny: {groups: [sales]}}
         {kind: Policy, name: no-temps, deny: {when: {attributes: {title: [temp]}}}}",
    );
    office.change("replace cn=cat,ou=staff title temp");
    office.sync(SETTINGS, APPLIED);
    office.assert_refused(
        &format!("{SETTINGS}attributes.title = 'titel'"),
        HELD,
        "attribute `title` is no longer listed",
    );

    office.change("move cn=sales,ou=staff cn=sales ou=other");
    office.assert_refused(SETTINGS, HELD, "group `sales` is no longer listed");
    deployment.ok(&["policy", "delete", "no-sales"]);
    office.sync(SETTINGS, APPLIED);
    assert_eq!(office.member_count("sales"), 0);
}

#[test]
#[ignore = "interop"]
fn a_standby_takes_over_from_an_instance_that_fails() {
    const NAME: &str = "sync::ldap::a_standby_takes_over_from_an_instance_that_fails";
    let Some(mut office) = Office::start(NAME, "slapd") else { return };
    let failing = office.command(&SETTINGS.replace("reader", "expired"));
    office.deployment.keep("failing", failing);
    wait("a failed run", || office.deployment.get("directories/people/sync")["last_run"]["outcome"] == "failed");
    let standby = office.command(SETTINGS);
    office.deployment.keep("standby", standby);
    office.change("replace cn=gus,ou=staff shadowExpire 1");
    wait("the takeover", || office.user("gus")["active"] == false);
}

#[test]
#[ignore = "interop"]
fn a_wrong_password_is_not_repeated_and_a_corrected_one_is_tried_at_once() {
    const NAME: &str = "sync::ldap::a_wrong_password_is_not_repeated_and_a_corrected_one_is_tried_at_once";
    let Some(mut office) = Office::start(NAME, "slapd") else { return };
    let password = office.deployment.path("reader-password");
    std::fs::write(&password, "wrong").unwrap();
    let service = office.command(&SETTINGS.replace("'password'", "'reader-password'"));
    office.deployment.keep("sync", service);
    let last_run = || office.deployment.get("directories/people/sync")["last_run"].clone();
    wait("the pause", || last_run().to_string().contains("only once an hour"));
    std::fs::copy(office.deployment.path("password"), password).unwrap();
    wait("a run", || last_run()["outcome"] == "applied");
}

#[test]
#[ignore = "interop"]
fn directory_server_389_is_trusted_by_its_own_certificate_and_needs_no_uuids() {
    const NAME: &str = "sync::ldap::directory_server_389_is_trusted_by_its_own_certificate_and_needs_no_uuids";
    let Some(office) = Office::start(NAME, "dirsrv") else { return };
    let change = |script: &str| office.change(&format!("export LDAPTLS_REQCERT=never; {script}"));
    let ann = change("as_admin ldapsearch -LLL -b cn=ann,ou=staff,$base nsUniqueId entryUUID");
    assert!(!ann.contains("entryUUID") && ann.contains(office.user("ann")["externalId"].as_str().unwrap()), "{ann}");
    assert_eq!(office.member_count("sales"), 1);
    change("replace cn=ann,ou=staff nsAccountLock true");
    office.sync(SETTINGS, APPLIED);
    assert_eq!(office.user("ann")["active"], false);
}

/// Ann's ssh session outlives the renaming and moving of her and her group, and ends when she is disabled.
fn rename_then_disable(office: &mut Office, user_name: &str, group_name: &str, disabled: &str) {
    let ann = office.user("ann");
    let sales = office.group("sales");
    let mut ssh = office.ssh();
    office.change(&format!(
        r"move cn=ann,ou=staff 'cn=Lee\, Ann' ou=west,ou=staff; replace {LEE} {user_name} lee@test.example
          move cn=sales,ou=staff cn=revenue ou=west,ou=staff; replace cn=revenue,ou=west,ou=staff {group_name} revenue"
    ));
    // OpenLDAP updates references in the background.
    wait("the new member name", || office.change("as_admin ldapsearch -b cn=inner,ou=other,$base").contains("=Lee"));
    office.sync(SETTINGS, APPLIED);
    assert_eq!(office.user("lee")["id"], ann["id"]);
    assert_eq!(office.group("revenue")["id"], sales["id"]);

    let service = office.command(SETTINGS);
    office.deployment.keep("sync", service);
    wait("the service", || office.deployment.get("directories/people/sync")["running"] == true);
    assert_open(&mut ssh);
    office.change(&format!("replace {LEE} {disabled}"));
    wait("the end of the ssh session", || ssh.try_wait().unwrap().is_some());
    assert_eq!(office.user("lee")["active"], false);
    office.deployment.stop("sync");
}

/// Returns a port that leads to the server once, and closes in the middle of the groups.
fn relay_that_breaks_off() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (client, _) = listener.accept().unwrap();
        let server = TcpStream::connect("127.0.0.1:636").unwrap();
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &client, &mut &server));
            io::copy(&mut (&server).take(20_000), &mut &client).unwrap();
            client.shutdown(Shutdown::Both).unwrap();
        });
    });
    port
}
