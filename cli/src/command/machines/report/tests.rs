use clap::Parser;
use serde_json::json;

use super::*;

const GOOD: &str = "1-43 2026-04-04T13:28:46Z compliant=true disk_encrypted=true os_version=10.0.22631.3296";

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    reading: Reading,
}

fn plan(text: &str, flags: &[&str]) -> anyhow::Result<Plan> {
    let reading = Flags::parse_from(["report"].iter().chain(flags)).reading;
    let serials = serde_json::from_value(json!({ "PF3ABC12": ["1-43"], "TWIN": ["1-50", "1-51"] }))?;
    let table = Table::parse(text, |names| columns::has_key(names, &reading.column))?;
    Plan::of(&table, &Columns::of(&table, &reading)?, &reading, &serials)
}

/// One line for each report that would be sent.
fn sent(text: &str, flags: &[&str]) -> String {
    let line = |(id, device): (_, plan::Device)| {
        let facts: String = device.facts?.iter().map(|(name, value)| format!(" {name}={value}")).collect();
        Some(format!("{id} {}{facts}", device.at.map_or("now".to_owned(), |at| at.to_string())))
    };
    plan(text, flags).unwrap().devices.into_iter().filter_map(line).collect::<Vec<_>>().join("\n")
}

fn error(text: &str, flags: &[&str]) -> String {
    format!("{:#}", plan(text, flags).unwrap_err())
}

#[test]
fn every_column_of_an_own_file_is_a_fact_as_it_is_written() {
    for text in [
        "ID;disk_encrypted;risk\n spiffe://demo.test/client/1-43 ;\"TRUE\";\n",
        "disk_encrypted\tid\nTRUE\t1-43\n\n",
        "Devices, by ID\n\nsep=,\nid,disk_encrypted,\n1-43,TRUE\n,,\nid,disk_encrypted,\n1-43,TRUE,",
        "serial,disk_encrypted\npf3abc12,TRUE\n",
        r#"{"id": "1-43", "disk_encrypted": "TRUE", "risk": null}"#,
    ] {
        assert_eq!(sent(text, &[]), "1-43 now disk_encrypted=TRUE", "{text:?}");
    }
    assert_eq!(sent("id,serial\n1-7,PF3ABC12", &[]), "1-7 now serial=PF3ABC12");
    assert!(sent("id,Last check-in\n1-7,2026-04-04", &[]).starts_with("1-7 2026-04-04T00:00:00Z"));
    assert_eq!(sent("id,compliant\n", &[]) + &sent(r#"{"value": []}"#, &[]), "");
}

#[test]
fn exports_of_intune_are_read_as_they_come() {
    let graph = r#"{"id": "7c0e", "serialNumber": "PF3ABC12", "complianceState": "compliant", "isEncrypted": true,
        "osVersion": "10.0.22631.3296", "userPrincipalName": "ann@example.com", "lastSyncDateTime": "TIME"}"#;
    for text in [
        "Device ID,Device name,Last check-in,Serial number,Compliance,Encrypted,OS version\n\
         7c0e,\"Ann's, new\",2026-04-04 13:28:46.0000000,PF3ABC12,Compliant,True,10.0.22631.3296\n\
         7c0f,Phone,0001-01-01 00:00:00,,Not Evaluated,False,17.4\n\
         7c10,Tablet,2026-04-04 10:00:00,R52X,Noncompliant,False,14\n"
            .to_owned(),
        "#TYPE Microsoft.Graph.PowerShell.Models.MicrosoftGraphManagedDevice\n\
         \"Id\",\"SerialNumber\",\"ComplianceState\",\"IsEncrypted\",\"OSVersion\",\"LastSyncDateTime\"\n\
         \"7c0e\",\"PF3ABC12\",\"compliant\",\"True\",\"10.0.22631.3296\",\"4/4/2026 1:28:46 PM\"\n"
            .to_owned(),
        format!(r#"{{"value": []}} {{"value": [{graph}]}}"#).replace("TIME", "2026-04-04T13:28:46Z"),
        graph.replace("TIME", r"\/Date(1775309326000)\/"),
    ] {
        assert_eq!(sent(&text, &[]), GOOD, "{text}");
    }
}

#[test]
fn exports_of_jamf_are_read_as_they_come() {
    let api = r#"{"totalCount": 1, "results": [{"id": "12", "hardware": {"serialNumber": "PF3ABC12"},
        "general": {"reportDate": "2026-04-04T13:28:00Z", "lastContactTime": "2026-04-09T00:00:00Z"},
        "operatingSystem": {"version": "14.4.1"}, "extensionAttributes": [{"name": "Selvedge", "values": ["1-9"]}],
        "diskEncryption": {"bootPartitionEncryptionDetails": {"partitionFileVault2State": "DECRYPTING"}}}]}"#;
    let search = "Computer Name,Serial Number,Last Check-in,Last Inventory Update,FileVault 2 Status,Operating System Version\n\
        Ann’s MacBook Pro (2),PF3ABC12,2026-04-09 02:00:00,2026-04-04 15:28:00,No Partitions Encrypted,14.4.1\n";
    let expected = "1-43 2026-04-04T13:28:00Z disk_encrypted=false os_version=14.4.1";
    assert_eq!(sent(api, &[]), expected);
    assert_eq!(sent(search, &["--zone=Europe/Berlin"]), expected);
    assert!(sent(api, &["--column=id=extensionAttributes.Selvedge"]).starts_with("1-9 "));
}

#[test]
fn other_columns_are_mapped() {
    let text = "Host;BIOS;Seen;Healthy;Risk\npc;PF3ABC12;5/4/2026;Yes;Low\n";
    let flags = ["--column=serial=bios", "--column=at=Seen", "--column=compliant=Healthy", "--column=risk=Risk"];
    assert!(error(text, &[]).contains("the columns are `Host`, `BIOS`"));
    assert!(error(text, &flags[..1]).contains("add `--column at=COLUMN` or `--at TIME`"));
    assert!(error(text, &flags[..2]).contains("no column matches a known posture fact"));
    assert!(error(text, &flags).contains("line 2: `5/4/2026` is an ambiguous date"));
    assert!(error(text, &["--column=serial=BOIS"]).contains("column `BOIS` not found"));
    let expected = "1-43 2026-04-05T00:00:00Z compliant=true risk=Low";
    assert_eq!(sent(text, &[&flags[..], &["--dates=day-first"]].concat()), expected);
    assert_eq!(sent(text, &[flags[0], flags[2], flags[3], "--at=2026-04-05T00:00:00Z"]), expected);
    assert!(error(text, &[&flags[..], &["--at=now"]].concat()).contains("omit `--at`"));
    let (assets, flags) = ("id,Serial,Healthy\n1-99,PF3ABC12,Yes\n", ["--column=serial=Serial", flags[2], "--at=now"]);
    assert!(error(assets, &flags[..2]).contains("no timestamp column"));
    assert!(sent(assets, &flags).starts_with("1-43 "));
}

#[test]
fn the_newest_row_counts_and_contradictions_stop_everything() {
    let rows = ["1-43,2026-04-04T10:00:00Z,True\n", "1-43,2026-04-04T11:00:00Z,False\n"];
    for rows in [[rows[0], rows[1]], [rows[1], rows[0]]] {
        assert_eq!(sent(&format!("id,at,ok\n{}", rows.concat()), &[]), "1-43 2026-04-04T11:00:00Z ok=False");
    }
    for text in [
        "id,ok\n1-43,False\n1-43,True\n",
        "id,at,ok\n1-43,2026-04-04,False\n1-43,2026-04-04,True\n",
        "id,at,ok\n1-43,,False\n1-43,2026-04-04,True\n",
    ] {
        assert!(error(text, &[]).contains("line 2 and line 3 have conflicting facts for device `1-43`"), "{text}");
    }
}

#[test]
fn what_is_in_doubt_vouches_for_nothing() {
    let text = "Serial number,Last check-in,Compliance\nTWIN,2026-04-04,Compliant\nPF3ABC12,2026-04-04,Not evaluated\n\
                \n0,2026-04-04,Compliant\nR52X,2026-04-04,Compliant\n";
    assert_eq!(sent(text, &[]), "1-43 2026-04-04T00:00:00Z\n1-50 2026-04-04T00:00:00Z\n1-51 2026-04-04T00:00:00Z");
    let notes = plan(text, &[]).unwrap().notes.join("\n");
    for note in ["serial number: line 5", "matches no device: line 6", "`compliant=Not evaluated`", "assumed UTC"] {
        assert!(notes.contains(note), "{notes}");
    }
    assert_eq!(sent("id,at,ok\n1-43,,True\n1-44,1970-01-01T00:00:00Z,True\n", &[]), "");
}

#[test]
fn damaged_files_are_refused_with_the_cause() {
    for (text, why) in [
        ("", "the file is empty"),
        ("id,ok\nlaptop,true\n", "line 2: `laptop` is not a device ID"),
        ("id,ok\n,true\n", "no row has an ID"),
        ("serial,ok\nR52X,true\n", "no device matches a serial number"),
        ("id,ok\n1-43\n", "line 2: 1 fields, but there are 2 columns"),
        ("id,name,ok\n1-43,a,b,true\n", "line 2: 4 fields"),
        ("id,ok,OK\n1-43,false,true\n", "2 columns are named"),
        ("id,ok\n1-43,\"true\n1-44,false\n", "line 2: a quotation mark is not closed"),
        ("id,at\n1-43,soon\n", "line 2: `soon` is not a time"),
        (r#"{"value": [{"id": "1-43"}"#, "not valid JSON"),
        ("[1]", "entry 1 is not an object"),
    ] {
        assert!(error(text, &[]).contains(why), "{text}: {}", error(text, &[]));
    }
}
