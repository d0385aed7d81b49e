//! Which posture profiles stand between a device and a session.

use selvedge_domain::policy::{Context, Verdict};
use selvedge_domain::{State, rows, spec};

/// What a device lacks for a session that policy would otherwise allow.
#[derive(Debug)]
pub(crate) struct Lacking {
    /// The verdict if the device lacked nothing.
    pub(crate) verdict: Verdict,
    /// The policies that deny access now.
    pub(crate) denied_by: Vec<String>,
    /// What its user is told to do.
    pub(crate) remedy: String,
    /// The missing facts, for records.
    pub(crate) detail: String,
}

/// Finds the profiles that a caller's device would have to satisfy for a request to be allowed; `None` if that would not
/// be enough. `decide` evaluates the request in other circumstances.
pub(crate) fn lacking(
    state: &State,
    context: &Context,
    denied: &Verdict,
    decide: impl Fn(&Context) -> Verdict,
) -> Option<Lacking> {
    let device = context.device?;
    let unmet = state.rows::<rows::Posture>().map(|row| row.profile);
    let unmet: Vec<_> = unmet.filter(|profile| !context.posture.contains(&profile.name)).collect();
    if unmet.is_empty() {
        return None;
    }
    let mut fit = context.with_new_login();
    fit.posture.extend(unmet.iter().map(|profile| profile.name.clone()));
    let mut verdict = Some(decide(&fit)).filter(|verdict| verdict.allowed)?;
    let mut needed = Vec::new();
    for profile in unmet {
        let without = fit.posture.iter().filter(|name| **name != profile.name).cloned().collect();
        let without = Context { posture: without, ..fit.clone() };
        let still = decide(&without);
        if still.allowed {
            (fit, verdict) = (without, still);
        } else {
            needed.push(profile);
        }
    }
    if needed.is_empty() {
        return None;
    }
    let lacks = |profile: &spec::Posture| state.lacks(device, profile, context.now_ms).join("; ");
    let detail: Vec<_> =
        needed.iter().map(|profile| format!("posture `{}`: {}", profile.name, lacks(profile))).collect();
    let remedy = needed.iter().map(|profile| match profile.help.as_str() {
        "" => lacks(profile),
        help => help.to_owned(),
    });
    let denied_by = denied.deciding.iter().map(|policy| policy.name.clone()).collect();
    Some(Lacking { verdict, denied_by, remedy: remedy.collect::<Vec<_>>().join("; "), detail: detail.join("; ") })
}
