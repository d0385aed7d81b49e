use super::*;
use crate::testing::objects;

/// Checks objects that differ in one place. Each case has the text for that place, and part of the message if it is wrong.
fn check(object: &str, cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        let said = of(&objects(&object.replace("HERE", text))[0]).unwrap_or_default();
        assert!(said.contains(expected) && said.is_empty() == expected.is_empty(), "{text}: {said}");
    }
}

#[test]
fn conditions_that_are_never_met_are_refused_with_the_correction() {
    check(
        "{kind: Policy, name: p, deny: {unless: {HERE}}}",
        &[
            ("country: [de, NO, XK]", ""),
            ("country: [DE, uk]", "policy `p`: `UK` is not a country code: write `GB`"),
            ("country: [EU]", "list the member states"),
            ("country: [ZZ]", "ISO 3166"),
            ("program: [ssh, Google Chrome]", ""),
            ("program: [/usr/bin/ssh]", "leave out directories"),
            ("login_method: ['mfa, hwk']", "list each separately"),
            ("attributes: {level: '>=3'}", "matched literally"),
            ("attributes: {groups: '*All staff'}", ""),
            ("hours: {from: '22:00', to: '24:00', zone: UTC, days: [Mon., tues, Sunday]}", ""),
            ("hours: {from: '8:00', to: '18:00', zone: UTC, days: [mon-fri]}", "`mon-fri` is not one day"),
            ("hours: {from: '8:3', to: '18:00', zone: UTC}", "write `8:03` or `8:30`"),
            ("hours: {from: '24:00', to: '0:00', zone: UTC}", "is empty"),
        ],
    );
}

#[test]
fn rules_that_contradict_themselves_are_refused() {
    check(
        "{kind: Policy, name: p, HERE}",
        &[
            ("deny: {when: {country: [DE]}, unless: {country: [DE]}}", "are the same"),
            ("deny: {groups: [a], when: {client_type: [workload]}}", "users connect as"),
            ("deny: {workloads: [a], when: {client_type: [client]}}", "workloads connect as"),
            ("allow: {workloads: [a], when: {login_within: 1h}}", "no sign-in or device"),
            ("allow: {workloads: [a], users: [b], when: {login_within: 1h}}", ""),
            ("allow: {groups: [a], when: {client_type: [browser], posture: [x]}}", "browser access cannot"),
            ("allow: {groups: [a], when: {client_type: [browser, client], posture: [x]}}", ""),
            ("deny: {}, tests: [{user: a, to: 'a:1', country: UK, allowed: false}]", "write `GB`"),
            ("deny: {}, tests: [{user: a, to: 'a:1', platform: win, allowed: false}]", "never `win`"),
            ("deny: {}, tests: [{user: a, to: 'a:1', country: zz, platform: Linux, allowed: false}]", ""),
        ],
    );
}

#[test]
fn cedar_cannot_compare_a_fact_with_what_it_never_is() {
    let time = |rest: &str| format!(r#"context.clock.local.hasTag("UTC") && context.clock.local.getTag("UTC").{rest}"#);
    let observed = |name: &str, rest: &str| format!("context.observed has {name} && context.observed.{name} {rest}");
    check(
        "{kind: Policy, name: p, cedar: 'forbid(principal, action, resource) when { HERE };'}",
        &[
            (&observed("country", r#"== "GB""#), ""),
            (&observed("country", r#"!= "de""#), "write `DE`"),
            (r#"context.observed has country && ["DE", "UK"].contains(context.observed.country)"#, "write `GB`"),
            (&observed("client_type", r#"== "web""#), "one of client, browser"),
            (&observed("device", r#"== "ann-laptop""#), "not the ID of a device"),
            (&observed("source", r#"== ip("10.0.0.0/8")"#), "isInRange"),
            (&observed("source", r#"== ip("10.0.0.1")"#), ""),
            (r#""TCP" == context.observed.transport"#, "one of tcp, udp"),
            (r#"context.observed.host == "CRM.internal.""#, "write `crm.internal`"),
            (r#"context.observed.host == "*.internal""#, "patterns with `like`"),
            (r#"context.observed.host like "*.Internal""#, "no host is like `*.Internal`"),
            (r#"context.observed.host like "*.internal""#, ""),
            (r#"context has account && context.account == "adm*""#, "not one account"),
            ("context.observed.port == 80800", "1 to 65535"),
            ("context.clock.weekday == 0", "1 (Monday) to 7"),
            ("context.clock.hour < 1800", "0 to 23"),
            ("context.clock.hour < 24 && context.clock.weekday > 0", ""),
            (&time("time >= 875"), "830"),
            (&time("time >= 830"), ""),
        ],
    );
}

#[test]
fn requirements_that_no_device_or_every_device_meets_are_refused() {
    check(
        "{kind: Posture, name: p, HERE}",
        &[
            ("facts: {os_version: '>=22H2'}", "`>=10.0.19045`"),
            ("source: mdm, facts: {agent: '>=7.2b3'}", "only numbers"),
            ("facts: {kernel: ['>=6.1.0-18-amd64', 5.10.17+], os: [debian], os_version: '>= 12.x'}", ""),
            ("source: mdm, facts: {os_version: 22H2, os: Windows 11}", ""),
            ("source: mdm, facts: {os_version: 14.*}", "write `\">=14\"`"),
            ("facts: {os_version: 12+}", "write `\">=12\"`"),
            ("facts: {os_version: ≥ 12.4}", "write `\">=12.4\"`"),
            ("facts: {os: 'debian, ubuntu'}", "on its own"),
            ("facts: {os: Linux}", "their distribution"),
            ("facts: {os: '>=12'}", "`os_version`"),
            ("source: mdm, facts: {state: 'ok '}", "write `ok`"),
            ("files: [/opt/agent/]", "is a directory"),
            ("files: ['/home/*/.agent']", "not expanded"),
        ],
    );
}

#[test]
fn other_kinds_refuse_what_never_matches() {
    check(
        "{name: x, HERE}",
        &[
            ("kind: Software, packages: [nginx=1.24]", "without version"),
            ("kind: Software, paths: [/opt/app/]", "write `/opt/app/*`"),
            ("kind: Software, parents: [/opt/../bin/sh]", "realpath"),
            ("kind: Software, units: [backup.timer]", "write `backup.service`"),
            ("kind: Software, containers: ['nginx:1.25']", "is an image"),
            ("kind: Software, users: ['www:www']", "one user"),
            ("kind: Software, packages: [libstdc++6], units: [php8.2-fpm, 'getty@*'], containers: ['*']", ""),
            ("kind: Segment, regions: [eu], preferred_regions: [us]", "add it to `regions`"),
            ("kind: Segment, regions: [eu], preferred_regions: [EU]", ""),
            (
                "kind: Directory, client_id: c, issuer: 'https://a.test/.well-known/openid-configuration'",
                "write `https://a.test`",
            ),
            ("kind: Directory, client_id: 'c ', issuer: 'https://a.test'", "write `c`"),
            ("kind: Receiver, address: 'siem.test:0'", "not a valid address"),
            ("kind: Receiver, address: 'a.test, b.test:514'", "not a valid address"),
            ("kind: Receiver, address: '[::1]:514', filter: {segments: [crm]}", ""),
            ("kind: Receiver, address: 'a.test:514', filter: {segments: ['crm-*']}", "list each"),
        ],
    );
}

#[test]
fn a_network_that_is_written_like_one_address_gets_a_warning() {
    let warning = |text: &str| wide_network(objects(text)[0].object.as_ref().unwrap());
    let said = warning("{kind: Segment, name: db, networks: [10.0.7.5/16]}").unwrap();
    assert_eq!(said, "segment `db`: `10.0.7.5/16` matches all of `10.0.0.0/16`; for one machine, write `10.0.7.5`");
    assert!(warning("{kind: Policy, name: p, deny: {unless: {network: [192.0.2.7/24]}}}").is_some());
    assert_eq!(warning("{kind: Segment, name: db, networks: [10.0.0.0/16, 10.1.0.7]}"), None);
}
