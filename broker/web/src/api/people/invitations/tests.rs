use super::list;

fn read(text: &str) -> String {
    let rows = list::read(text, &[]).unwrap().rows.into_iter().map(|(line, row)| match row {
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
    assert!(matches!(list::read(&"a@x.test ".repeat(10_001), &[]), Err(list::Error::TooManyUsers)));
}
