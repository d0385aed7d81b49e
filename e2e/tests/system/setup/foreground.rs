//! `setup --foreground` and `join --foreground`. `make test-compose` runs them in the image.

use selvedge_e2e::wait;

use crate::site::{Site, isolated};

const COMMANDS: [(&str, &str); 2] =
    [("access", "selvedge setup --foreground"), ("office", "selvedge join --foreground")];

#[test]
fn the_same_command_creates_and_restarts_a_service() {
    isolated("setup::foreground::the_same_command_creates_and_restarts_a_service", || {
        let dir = tempfile::tempdir().unwrap();
        let mut site = super::site(dir.path());
        let variables = [
            ("SELVEDGE_SETUP_PUBLIC_NAME", "access.example.com"),
            ("SELVEDGE_SETUP_NO_ACME", "true"),
            ("SELVEDGE_JOIN_ALLOW", "10.20.0.0/24"),
        ];
        site.env.extend(variables.map(|(name, value)| (name, value.to_owned())));
        // What a kill during the first start can leave.
        for file in ["setup.unfinished", "root.key"] {
            assert_eq!(site.said("access", &format!("install -D /dev/null /var/lib/selvedge/{file}")).0, Some(0));
        }
        assert_eq!(site.said("access", "selvedge container ready").0, Some(1));
        start(&mut site, COMMANDS[0]);
        let (_, said) = site.said("access", "selvedge connector create");
        let token = said.split_whitespace().find(|word| word.starts_with("connector@")).expect(&said);
        site.env.push(("SELVEDGE_JOIN_TOKEN", token.to_owned()));
        start(&mut site, COMMANDS[1]);

        site.env.pop();
        for (machine, command) in COMMANDS {
            site.lose(machine, command);
            start(&mut site, (machine, command));
            let log = std::fs::read_to_string(site.machine(machine).log("program.log")).unwrap();
            assert!(["svt_", "svi_", "svj1.", "sv1."].iter().all(|secret| !log.contains(secret)), "{log}");
        }
    });
}

fn start(site: &mut Site, (machine, command): (&str, &str)) {
    site.leave_running(machine, &format!("{command} >&2"));
    wait(command, || site.said(machine, "selvedge container ready").0 == Some(0));
}
