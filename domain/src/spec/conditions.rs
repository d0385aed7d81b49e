//! The conditions of a rule, one by one and in words.

use super::Conditions;

impl Conditions {
    /// `they connect from 192.0.2.0/24, and their device runs linux`.
    pub fn in_words(&self) -> String {
        let Self {
            posture,
            login_within,
            hours,
            network,
            program,
            attributes,
            country,
            platform,
            client_type,
            approved_within,
            login_method,
            login_level,
            forwarded,
        } = self;
        let hours = hours.as_ref().map(|hours| {
            let days = if hours.days.is_empty() { String::new() } else { format!(" on {}", hours.days.join(", ")) };
            format!("{} and {} in {}{days}", hours.from, hours.to, hours.zone)
        });
        let parts = [
            ("their device passes", posture.join(" and ")),
            ("they signed in within the last", login_within.clone()),
            ("they signed in with", login_method.join(" or ")),
            ("they signed in at assurance level", login_level.join(" or ")),
            ("an owner approved access within the last", approved_within.clone()),
            ("they connect from", network.join(" or ")),
            ("they are in", country.join(" or ")),
            ("their program is", program.join(" or ")),
            ("their device runs", platform.join(" or ")),
            ("they connect as a", client_type.join(" or ")),
            ("the connection is", if *forwarded { "forwarded" } else { "" }.to_owned()),
            ("it is between", hours.unwrap_or_default()),
        ];
        let parts =
            parts.iter().filter(|(_, value)| !value.is_empty()).map(|(words, value)| format!("{words} {value}"));
        let attributes =
            attributes.iter().map(|(name, accepted)| format!("their {name} is {}", accepted.any.join(" or ")));
        parts.chain(attributes).collect::<Vec<_>>().join(", and ")
    }

    /// Each condition by itself.
    pub(crate) fn each(&self) -> Vec<Self> {
        let Self {
            posture,
            login_within,
            hours,
            network,
            program,
            attributes,
            country,
            platform,
            client_type,
            approved_within,
            login_method,
            login_level,
            forwarded,
        } = self.clone();
        let none = Self::default;
        let mut each = vec![
            Self { posture, ..none() },
            Self { login_within, ..none() },
            Self { login_method, ..none() },
            Self { login_level, ..none() },
            Self { approved_within, ..none() },
            Self { network, ..none() },
            Self { country, ..none() },
            Self { program, ..none() },
            Self { platform, ..none() },
            Self { client_type, ..none() },
            Self { forwarded, ..none() },
            Self { hours, ..none() },
        ];
        each.extend(attributes.into_iter().map(|attribute| Self { attributes: [attribute].into(), ..none() }));
        each.retain(|one| *one != none());
        each
    }
}
