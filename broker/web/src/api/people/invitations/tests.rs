use selvedge_api::invitations::UserImport;

use super::list;

/// 2026-01-01 00:00 UTC.
const NOW_MS: u64 = 1_767_225_600_000;

fn import(text: &str, columns: &[&str]) -> Result<list::List, list::Error> {
    let columns = columns.iter().map(|it| it.parse().unwrap()).collect();
    list::read(&UserImport { list: text.to_owned(), columns, ..UserImport::default() }, NOW_MS)
}

fn read(text: &str) -> String {
    describe(import(text, &[]).unwrap())
}

fn describe(list: list::List) -> String {
    let rows = list.rows.into_iter().map(|(line, row)| match row {
        Ok(it) => format!("{}|{}|{}", it.user_name, it.display_name, it.groups.join("+")),
        Err(error) => format!("{line}: {error}"),
    });
    rows.collect::<Vec<_>>().join(" ")
}

#[test]
fn lists_are_read_as_mail_programs_and_spreadsheets_write_them() {
    for (text, expected) in [
        ("a@x.test, b@x.test;\r\n\r\nc@x.test mailto:d@x.test", "a@x.test|| b@x.test|| c@x.test|| d@x.test||"),
        ("\"Lee, Ann\" <a@x.test>, Bob <b@x.test>", "a@x.test|Lee, Ann| b@x.test|Bob|"),
        ("Lee, Ann <a@x.test>; b@x.test", "a@x.test|Lee, Ann| b@x.test||"),
        ("\u{feff}sep=;\r\nStaff;;\r\nE-Mail;Name;Groups\r\n;;\r\na@x.test;Zoe\u{308};a, b\r\n", "a@x.test|Zoë|a+b"),
        ("First name\tSurname\tLogin\tEmail\tGroup 1\tGroup 2\rAnn\tLee\tal\ta@x.test\ta\tb", "a@x.test|Ann Lee|a+b"),
        ("User name\nann\nUser name\nbob", "ann|| bob||"),
    ] {
        assert_eq!(read(text), expected);
    }
}

#[test]
fn a_bad_row_is_named_by_its_line() {
    for (text, expected) in [
        ("a@x.test\nb.x.test", "2: `b.x.test` is not an email address; a table needs"),
        ("a@x.test Bob <b@x.test>", "1: `a@x.test Bob"),
        ("Title\nEmail\na@x.test\n\nb@x..test", "5: `b@x..test` is not"),
        ("Email,Name\n,Ann", "2: the email address or user name is missing"),
        ("Email,Name\na@x.test,Lee, Ann", "2: more cells"),
        ("Email,Remark\na@x.test,\"new\nb@x.test,", "2: a quotation mark"),
        ("a\u{200b}@x.test", "1: `a@x.test` must not contain"),
    ] {
        assert!(read(text).contains(expected), "{}", read(text));
    }
    assert!(matches!(import(&"a@x.test ".repeat(10_001), &[]), Err(list::Error::TooManyUsers)));
}

#[test]
fn exports_of_entra_id_and_okta_name_the_right_users() {
    assert_eq!(read("userPrincipalName,mail\nal@x.test,a@x.test\nb@x.test,"), "a@x.test|| b@x.test||");
    assert_eq!(read("User,Login,Status\nAnn Lee,a@x.test,ACTIVE"), "a@x.test|Ann Lee|");
    assert_eq!(read("mail,userAccountControl\na@x.test,66048"), "a@x.test||");
    assert!(read("Login,Email\nann,").contains("is missing"));
}

#[test]
fn blocked_and_expired_accounts_are_skipped() {
    for (title, value) in [
        ("Block sign in", "Yes"),
        ("Block sign in (Yes/No) [accountEnabled] Required", "Yes"),
        ("AccountExpirationDate", "3/4/2025 12:00:00 AM"),
        ("AccountExpirationDate", "01.01.2026 00:00:00"),
        ("userAccountControl", "66050"),
        ("accountExpires", "132000000000000000"),
        ("employeeLeaveDateTime", "2025-06-30T22:00:00Z"),
    ] {
        assert!(read(&format!("Email,{title}\na@x.test,{value}")).contains("is not invited"), "{title}: {value}");
    }
    let rows = import("Email,AccountExpires\na@x.test,0\nb@x.test,\nc@x.test,1/31/2026 12:00:00 AM", &[]).unwrap().rows;
    assert_eq!(
        Vec::from_iter(rows.into_iter().map(|(_, row)| row.unwrap().expires_ms)),
        [0, 0, NOW_MS + 30 * 86_400_000]
    );
}

#[test]
fn a_choice_of_columns_overrides_their_titles() {
    let text = "Konto,Email,Abteilung,Status\nann,a@x.test,sales,aktiv";
    let list = import(text, &["konto=user_name", "Abteilung=groups", "Status=ignored"]).unwrap();
    assert_eq!(
        Vec::from_iter(list.columns.iter().map(|it| it.meaning.as_str())),
        ["user_name", "ignored", "groups", "ignored"]
    );
    assert_eq!(describe(list), "ann||sales");
    assert!(matches!(import(text, &["Gesperrt=disabled"]), Err(list::Error::NoColumn(_))));
    assert!(matches!(import(text, &["Email=ignored"]), Err(list::Error::NoUserColumn)));
}
