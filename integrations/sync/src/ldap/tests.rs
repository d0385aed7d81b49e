//! The parts of the LDAP source that need no server.

use std::path::Path;

use ldap3::LdapResult;

use super::entry::{Attribute, Entry};
use super::*;

const SETTINGS: &str =
    "url = 'ldaps://dc1.test'\nbind_dn = 'sync@a.test'\npassword_file = 'pw'\nbase = 'dc=a,dc=test'\n";
/// 2026-01-01 00:00 UTC.
const NOW_S: i64 = 1_767_225_600;

fn settings(text: &str) -> Result<Settings, Error> {
    let mut settings: Settings = toml::from_str(text).unwrap();
    settings.validate(Path::new(""))?;
    Ok(settings)
}

/// Each line is `attribute: value|value`.
fn entry(dn: &str, lines: &[&str]) -> Entry {
    let attributes = lines.iter().map(|line| {
        let (name, values) = line.split_once(": ").unwrap();
        Attribute::new(name, values.split_terminator('|').map(|value| value.as_bytes().to_vec()).collect())
    });
    Entry { dn: dn.to_owned(), attributes: attributes.collect() }
}

fn domain_controller() -> Entry {
    entry("", &["supportedCapabilities: 1.2.840.113556.1.4.800", "currentTime: 20260101000000.0Z"])
}

fn result(rc: u32, text: &str) -> LdapResult {
    LdapResult { rc, matched: String::new(), text: text.to_owned(), refs: Vec::new(), ctrls: Vec::new() }
}

#[test]
fn spellings_of_a_name_are_equal_and_escaped_separators_do_not_split() {
    for (one, other, is_same) in [
        (r"CN=Lee\, Ann, OU = Staff", r"cn=lee\2C  ann,ou=staff", true),
        (r"cn=Zo\C3\AB+uid=z,o=a", "uid=z+cn=ZOË,o=a", true),
        (r"cn=a\\,o=b", r"cn=a\5c,o=b", true),
        (r"cn=a\,o=b", "cn=a,o=b", false),
        (r"cn=a\+o=b", "cn=a+o=b", false),
        (r"cn=a\\2c", r"cn=a\2c", false),
    ] {
        assert_eq!(dn::normalise(one) == dn::normalise(other), is_same, "{one}");
    }
    assert_eq!(entry("cn=New,o=a", &["cn: Old|New"]).text("cn"), Some("New"));
}

#[test]
fn disabled_and_expired_accounts_are_recognised_but_lockouts_are_not() {
    for (attribute, enabled, disabled) in [
        ("userAccountControl", "528", "514"),
        ("accountExpires", "134116992010000000", "134116992000000000"),
        ("accountExpires", "0", "1"),
        ("accountExpires", "9223372036854775807", "1"),
        ("nsaccountlock", "false", "TRUE"),
        ("pwdAccountLockedTime", "20251231235900Z", "000001010000Z"),
        ("pwdStartTime", "2026010100Z", "20260101000001Z"),
        ("pwdEndTime", "20251231233100-0030", "20260101010000.5+01"),
        ("krbPrincipalExpiration", "99991231235959Z", "20250101000000Z"),
        ("shadowExpire", "20455", "20454"),
        ("shadowExpire", "-1", "0"),
    ] {
        let state = |value: &str| account::state(&entry("", &[&format!("{attribute}: {value}")]), NOW_S);
        assert_eq!(state(enabled), State::Enabled, "{attribute}");
        assert_eq!(state(disabled), State::Disabled, "{attribute}");
    }
    assert_eq!(account::state(&entry("", &["pwdEndTime: soon"]), NOW_S), State::Unreadable);
}

#[test]
fn a_windows_user_needs_a_readable_state_and_expires_by_the_servers_clock() {
    let mut settings = settings(SETTINGS).unwrap();
    let schema = Schema::new(&settings, &domain_controller(), 0);
    // This GUID happens to be valid text.
    let lines = [
        "objectGUID: 0123456789abcdef",
        "sAMAccountName: ann",
        "userAccountControl: 512",
        "accountExpires: 134116992000000000",
    ];
    let ann = |count: usize| entry("CN=Ann,DC=A,DC=test", &lines[..count]);
    assert_eq!(schema.user(&ann(2)), None);
    let user = schema.user(&ann(3)).unwrap();
    assert_eq!(user.id, "33323130-3534-3736-3839-616263646566");
    assert_eq!(user.user_name, "ann@a.test");
    assert!(user.active && !schema.user(&ann(4)).unwrap().active);
    settings.base64_ids = true;
    assert_eq!(Schema::new(&settings, &domain_controller(), 0).id(&ann(1)).unwrap(), "MDEyMzQ1Njc4OWFiY2RlZg==");
}

#[test]
fn groups_keep_their_own_ids_when_users_have_a_mapped_one() {
    let settings = settings(&format!("{SETTINGS}attributes.id = 'employeeNumber'")).unwrap();
    let schema = Schema::new(&settings, &Entry::default(), NOW_S);
    assert_eq!(schema.group_id(&entry("cn=g", &["entryUUID: 7"])).unwrap(), "7");
}

#[test]
fn deleted_users_are_looked_for_in_the_whole_tree_without_the_filter() {
    let settings = settings(&format!("{SETTINGS}user_filter = '(cn=ann)'")).unwrap();
    for (contexts, base) in [("o=other|DC=Test|", "DC=Test"), ("", "dc=a,dc=test")] {
        let query = Schema::new(&settings, &entry("", &[&format!("namingContexts: {contexts}")]), NOW_S).all_accounts();
        assert_eq!(query.base, base);
        assert!(!query.filter.contains("ann") && ldap3::parse_filter(&query.filter).is_ok(), "{}", query.filter);
    }
}

#[test]
fn built_in_filters_are_valid() {
    let settings = settings(&format!("{SETTINGS}user_filter = '''\n(|\n  (cn=Zoë)\n  (cn=b))'''")).unwrap();
    for root in [domain_controller(), Entry::default()] {
        let schema = Schema::new(&settings, &root, NOW_S);
        for query in [schema.users(), schema.restricted_accounts(), schema.groups(), schema.selected_groups()] {
            assert!(ldap3::parse_filter(&query.filter).is_ok(), "{}", query.filter);
        }
    }
}

#[test]
fn every_kind_of_member_is_resolved_and_a_renamed_one_is_noticed() {
    let mut members = Members::default();
    members
        .add_user(0, &entry("cn=ann", &["uid: ann", "gidNumber: 7", "objectSid: domain1234", "primaryGroupID: 513"]));
    for line in [
        "member: CN=Ann",
        "uniqueMember: cn=ann#'01'B",
        "memberUid: ann",
        "gidNumber: 7",
        "objectSid: domain\x01\x02\0\0",
    ] {
        assert_eq!(members.add_group(0, &entry("cn=outer", &[line])), [0], "{line}");
    }
    assert!(!members.has_unresolved());
    assert!(members.resolve(0, &entry("cn=outer", &["member: cn=inner|cn=renamed"])).is_empty());
    let inner = entry("cn=inner", &["objectSid: builtin\x01\x02\0\0"]);
    assert!(members.add_group(1, &inner).is_empty());
    let mut groups = [Group::default(), Group::default()];
    members.link_groups(&mut groups);
    assert_eq!(groups[0].groups, [1]);
    assert!(members.is_unresolved(&entry("CN=Renamed", &[])) && !members.is_unresolved(&inner));
}

#[test]
fn an_old_name_is_told_from_a_member_who_is_not_selected() {
    for (later, changed) in [("member: cn=old|cn=outsider", None), ("member: cn=new|cn=outsider", Some(0))] {
        let mut members = Members::default();
        members.add_user(0, &entry("cn=new", &[]));
        members.add_group(0, &entry("cn=denied", &["member: cn=old|cn=outsider"]));
        members.confirm_unresolved(&entry("cn=denied", &[later]));
        assert_eq!(members.unconfirmed_group(), changed);
    }
}

#[test]
fn a_member_is_missing_only_if_it_would_be_within_the_base_and_does_not_exist() {
    for (line, is_missing) in [
        ("member: cn=old,dc=a", true),
        (r"member: cn=Lee\, Ann\\,dc=a", true),
        ("memberUid: old", true),
        ("member: CN=Outsider,dc=a|cn=placeholder", false),
        ("memberUid: outsider", false),
    ] {
        let mut members = Members::default();
        members.add_group(0, &entry("cn=denied,dc=a", &[line]));
        members.ignore_outside("DC=A");
        members.ignore(&entry("cn=outsider,dc=a", &["uid: outsider"]));
        let mut groups = [Group::default()];
        members.mark_missing(&mut groups);
        assert_eq!(groups[0].missing_member.is_some(), is_missing, "{line}");
    }
}

#[test]
fn ranges_must_join_up_and_advance() {
    let range = || entry("cn=g", &["member: ", "member;Range=0-1: a|b"]).next_range().unwrap().unwrap();
    let advance = |line: &str| range().advance(&entry("cn=g", &[line]));
    assert_eq!(range().attribute(), "member;range=1-1000");
    assert!(matches!(advance("member;range=1-2: b|c"), Ok(Some(_))));
    assert!(matches!(advance("member;range=1-*: b|c"), Ok(None)));
    assert!(matches!(advance("member;range=1-*: c"), Err(Error::Changed { .. })));
    assert!(matches!(advance("member: "), Err(Error::Changed { .. })));
    assert!(matches!(advance("member;range=1-1: b"), Err(Error::Malformed(_))));
}

#[test]
fn a_server_that_stops_paging_has_not_finished() {
    assert_eq!(connection::next_cookie(&result(0, ""), true), Some(Vec::new()));
    assert_eq!(connection::next_cookie(&result(0, ""), false), None);
}

#[test]
fn windows_bind_errors_are_explained() {
    for (code, reason) in [("532", "password has expired"), ("775", "locked"), ("52e", "wrong name or password")] {
        let text =
            format!("80090308: LdapErr: DSID-0C09044E, comment: AcceptSecurityContext error, data {code}, v4563\0");
        let message = Error::Bind { dn: "sync".to_owned(), result: Box::new(result(49, &text)) }.to_string();
        assert!(message.contains(reason) && !message.contains('\0'), "{message}");
    }
}

#[test]
fn invalid_settings_are_named() {
    for url in [
        "dc1.test",
        "ldap://",
        "ldapi://socket",
        "ldaps://dc1.test:3269",
        "ldaps://a:b@dc1.test",
        "ldap://dc1.test/o=a",
    ] {
        assert!(settings(&SETTINGS.replace("ldaps://dc1.test", url)).is_err(), "{url}");
    }
    for (key, value) in [
        ("user_base", "ou=staff"),
        ("user_filter", "(a=b)(c=d)"),
        ("group_filter", "cn=a"),
        ("attributes.title", "userPassword"),
        ("attributes.title", "2.5.4.35"),
        ("attributes.title", "*"),
        ("attributes.id", ""),
        ("attributes.active", "cn"),
    ] {
        let message = settings(&format!("{SETTINGS}{key} = '{value}'")).unwrap_err().to_string();
        assert!(message.contains(key), "{message}");
    }
}

#[test]
fn the_scope_covers_the_selection_but_not_the_connection() {
    let scope = |text: &str| settings(text).unwrap().scope();
    assert_eq!(scope(SETTINGS), "ldap\n\n\ndc=a,dc=test\ndc=a,dc=test\ndc=a,dc=test\nfalse\nfalse\n\n\n");
    assert_eq!(scope(SETTINGS), scope(&SETTINGS.replace("dc1", "dc2").replace("dc=a,", "DC=A, ")));
    for line in ["group_filter = '(cn=a)'", "base64_ids = true", "attributes.user_name = 'mail'"] {
        assert_ne!(scope(SETTINGS), scope(&format!("{SETTINGS}{line}")), "{line}");
    }
}

#[test]
fn an_entry_of_389_directory_server_without_a_uuid_has_its_unique_id() {
    let settings = settings(SETTINGS).unwrap();
    let schema = Schema::new(&settings, &Entry::default(), NOW_S);
    assert!(schema.users().attributes.contains(&"nsuniqueid".to_owned()));
    let [old, new] = [&["nsUniqueId: a"][..], &["nsUniqueId: b", "entryUUID: c"]].map(|lines| entry("cn=x", lines));
    assert_eq!([schema.id(&old), schema.group_id(&old).ok(), schema.id(&new)].map(Option::unwrap), ["a", "a", "c"]);
}
