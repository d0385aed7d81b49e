//! Secret fields in configuration files: the files say where the value is, so that they can be shared and versioned.

use std::borrow::Cow;

use serde_yaml_ng::{Mapping, Value};

use super::Elsewhere;
use crate::spec::{Kind, Object, SecretText};

/// The secret fields of a kind.
fn names(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Receiver => &["token", "password", "tls_key"],
        Kind::Directory => &["client_secret"],
        Kind::Channel => &["url", "password"],
        _ => &[],
    }
}

/// Long texts, which may be in files of their own.
fn texts(kind: Kind) -> &'static [&'static str] {
    match kind {
        Kind::Directory => &["saml_metadata"],
        Kind::Organisation => &["logo"],
        Kind::JoinRule => &["keys", "ca"],
        _ => &[],
    }
}

/// Replaces `{env: NAME}` and `{file: PATH}` by the value.
///
/// **Errors:** the field, and what is wrong with it.
pub(super) fn resolve(
    kind: Kind,
    elsewhere: Elsewhere<'_>,
    fields: &mut Mapping,
) -> Result<(), (&'static str, String)> {
    for name in names(kind).iter().chain(texts(kind)) {
        let value = fields.get_mut(*name).filter(|value| value.is_mapping() || !texts(kind).contains(name));
        if let Some(value) = value {
            // A JSON Web Key Set that was pasted without quotes.
            if *name == "keys" && value.get("keys").is_some() {
                *value = serde_json::to_string(value).map_err(|why| (*name, why.to_string()))?.into();
                continue;
            }
            *value = value_of(name, elsewhere, value).map_err(|why| (*name, why))?;
        }
    }
    Ok(())
}

/// Writes resolved secrets into the lines of an object, which remain as many.
pub(super) fn insert(kind: Kind, fields: &Mapping, lines: &mut [Cow<'_, str>]) {
    for name in names(kind).iter().chain(texts(kind)) {
        let is_here =
            |line: &Cow<'_, str>| line.strip_prefix(name).is_some_and(|rest| rest.trim_start().starts_with(':'));
        let (Some(value), Some(at)) = (fields.get(*name), lines.iter().position(is_here)) else { continue };
        // JSON is YAML on one line.
        let Ok(value) = serde_json::to_string(value) else { continue };
        lines[at] = Cow::Owned(format!("{name}: {value}"));
        let more = lines[at + 1..].iter_mut().take_while(|line| line.is_empty() || line.starts_with([' ', '\t']));
        more.for_each(|line| *line = Cow::Borrowed(""));
    }
}

fn value_of(name: &str, elsewhere: Elsewhere<'_>, written: &Value) -> Result<Value, String> {
    let one = written.as_mapping().filter(|source| source.len() == 1).and_then(|source| source.iter().next());
    let source = one.and_then(|(source, value)| Some((source.as_str()?, value)));
    let text = match source {
        _ if name == "logo" && !matches!(source, Some(("env" | "file", Value::String(_)))) => {
            return Err("`logo` must be `{file: PATH}` or a data URL".to_owned());
        }
        Some(("sealed", _)) => return Ok(written.clone()),
        Some((how @ ("env" | "file"), Value::String(which))) => {
            let how = if (name, how) == ("logo", "file") { "image" } else { how };
            elsewhere(how, which).map_err(|why| format!("`{name}`: {why}"))?
        }
        _ => {
            return Err(format!(
                "`{name}` is a secret: write `{name}: {{env: NAME}}` or `{name}: {{file: PATH}}`, and keep the value there"
            ));
        }
    };
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("`{name}`: the value is empty")),
        text => Ok(text.into()),
    }
}

/// Marks every secret as sealed, to show an object.
pub(super) fn conceal(object: &mut Object) {
    let conceal = |secret: &mut Option<SecretText>| {
        if secret.is_some() {
            *secret = Some(SecretText::SEALED);
        }
    };
    match object {
        Object::Receiver(receiver) => receiver.secrets().into_iter().for_each(|(_, secret)| conceal(secret)),
        Object::Channel(channel) => channel.secrets().into_iter().for_each(|(_, secret)| conceal(secret)),
        Object::Directory(directory) => directory.secrets().into_iter().for_each(|(_, secret)| conceal(secret)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Elsewhere, parse, yaml};

    #[test]
    fn secrets_are_read_from_elsewhere_and_never_printed() {
        let elsewhere: Elsewhere<'_> = &|how, which| match (how, which) {
            ("file", "token") => Ok("hunter2\r\n".to_owned()),
            _ => Err(format!("no {how} `{which}`")),
        };
        let receiver = |token: &str| {
            let text = format!("kind: Receiver\nname: siem\naddress: a.test:1\nprotocol: hec\ntoken: {token}\n");
            parse("siem.yaml", &text, elsewhere)
        };
        let read = receiver("{file: token}").unwrap();
        let crate::spec::Object::Receiver(siem) = &read[0].1 else { panic!("{read:?}") };
        assert_eq!(siem.token.as_ref().unwrap().text(), Some("hunter2"));
        let shown = yaml(&read[0].1).unwrap();
        assert!(shown.contains("token:\n  sealed: true") && !shown.contains("hunter2"), "{shown}");
        assert_eq!(yaml(&parse("siem.yaml", &shown, elsewhere).unwrap()[0].1).unwrap(), shown);

        // Other mistakes are reported where they are, whatever the form of the secret.
        for (token, line) in [("{file: token}", 6), ("\n  file: token", 7)] {
            let said = receiver(&format!("{token}\nfilter: 7")).unwrap_err().to_string();
            assert!(said.contains(&format!(":{line}: `filter` must be")), "{said}");
        }

        for (token, why) in [
            ("hunter2", ":5: `token` is a secret: write `token: {env: NAME}`"),
            ("{env: TOKEN}", ":5: `token`: no env `TOKEN`"),
        ] {
            let said = receiver(token).unwrap_err().to_string();
            assert!(said.contains(why), "{said}");
        }
    }
}
