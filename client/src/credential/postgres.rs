//! Finds the server and role in the command line of one of PostgreSQL's own programs.

use std::ffi::OsString;
use std::path::Path;

use super::{Kind, Stored, Target};

const PROGRAMS: &str = "psql pg_dump pg_dumpall pg_restore pgbench createdb dropdb vacuumdb reindexdb pgcli";
/// Options of `psql` that take a value, which might look like another option or a connection string.
const WITH_VALUE: &str = "-c --command -f --file -v --set --variable -o --output";

/// The variables that make libpq present a certificate.
pub(crate) fn variables(stored: &Stored) -> [(String, String); 2] {
    [("PGSSLCERT", &stored.path), ("PGSSLKEY", &stored.key)]
        .map(|(name, path)| (name.to_owned(), path.display().to_string()))
}

/// `None` for another program, for one that has a certificate of its own, and if the host or role is not given.
pub(crate) fn target_of(command: &[OsString], variable: impl Fn(&str) -> Option<String>) -> Option<Target> {
    let program = Path::new(command.first()?).file_stem()?.to_str()?;
    if !PROGRAMS.split(' ').any(|known| known == program) || variable("PGSSLCERT").is_some() {
        return None;
    }
    let mut given = [variable("PGHOST"), variable("PGPORT"), variable("PGUSER").or_else(|| variable("USER"))];
    // A connection string overrides the options.
    let mut connection = None;
    let mut words = command[1..].iter().filter_map(|word| word.to_str());
    while let Some(word) = words.next() {
        let options = [("-h", "--host"), ("-p", "--port"), ("-U", "--username")];
        let value_of = |(short, long): (&str, &str)| {
            word.strip_prefix(short).or_else(|| Some(word.strip_prefix(long)?.trim_start_matches('=')))
        };
        if let Some((at, value)) =
            options.into_iter().enumerate().find_map(|(at, option)| Some((at, value_of(option)?)))
        {
            given[at] = Some(if value.is_empty() { words.next()? } else { value }.to_owned());
        } else if WITH_VALUE.split(' ').any(|option| option == word) {
            words.next();
        } else if let Some(text) = word.strip_prefix("--dbname=").or((!word.starts_with('-')).then_some(word)) {
            connection = connection.or_else(|| in_connection_string(text));
        }
    }
    for (own, found) in given.iter_mut().zip(connection.into_iter().flatten()) {
        *own = found.map(str::to_owned).or(own.take());
    }
    let [host, port, role] = given;
    let port = port.map_or(Some(Kind::Postgres.default_port()), |port| port.parse().ok())?;
    Some(Target { kind: Kind::Postgres, account: role?, host: host?, port })
}

/// Host, port and role in a URL, or in `KEY=VALUE` pairs.
fn in_connection_string(text: &str) -> Option<[Option<&str>; 3]> {
    let Some(rest) = text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://")) else {
        let value =
            |key: &str| text.split_whitespace().find_map(|pair| Some(pair.strip_prefix(key)?.trim_matches('\'')));
        return text.contains('=').then(|| ["host=", "port=", "user="].map(value));
    };
    let authority = rest.split(['/', '?']).next()?;
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = address.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((address, ""));
    let parts = [host.trim_matches(['[', ']']), port, user.split(':').next()?];
    Some(parts.map(|part| (!part.is_empty()).then_some(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_is_found_wherever_libpq_looks() {
        for (line, expected) in [
            ("psql|-h|db.internal|-U|app|shop", Some("app@db.internal")),
            ("/usr/bin/pg_dump|-hdb.internal|--port=5433|--username|app", Some("app@db.internal:5433")),
            ("psql|postgresql://app@db.internal:6432/shop?sslmode=require", Some("app@db.internal:6432")),
            ("psql|-U|other|-d|host=db.internal user=app", Some("app@db.internal")),
            ("psql|-h|db.internal|-c|select 1 where user=x", Some("ann@db.internal")),
            ("psql|shop", None),
            ("curl|-h|db.internal", None),
        ] {
            let command = Vec::from_iter(line.split('|').map(OsString::from));
            let found = target_of(&command, |name| (name == "USER").then(|| "ann".to_owned()));
            assert_eq!(found, expected.map(|it| Target::parse(Kind::Postgres, it).unwrap()), "{line}");
        }
    }
}
