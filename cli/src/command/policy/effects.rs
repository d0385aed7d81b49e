//! Prints who gains and who loses access by a change.

use selvedge_api::effects::AccessEffects;

use crate::command::warn;
use crate::output;

/// Effects that are printed; `--json` has more.
const SHOWN_MAX: usize = 50;

/// Asks a broker for the effects of a change that is not a dry run.
pub(crate) fn query() -> (&'static str, String) {
    ("effects", true.to_string())
}

/// Prints the effects of a change that was not made.
pub(crate) fn preview(effects: &AccessEffects) -> anyhow::Result<()> {
    let lines = lines(effects);
    if lines.is_empty() {
        return output::line("nobody gains or loses access");
    }
    lines.into_iter().try_for_each(output::line)
}

/// Reports the effects of a change on standard error, because scripts read its result from standard output.
pub(crate) fn report(effects: Option<&AccessEffects>) {
    effects.filter(|_| !output::is_json()).into_iter().flat_map(lines).for_each(warn);
}

fn lines(effects: &AccessEffects) -> Vec<String> {
    let mut lines = Vec::new();
    for change in effects.changes.iter().take(SHOWN_MAX) {
        let reason = Some(change.reason()).filter(|it| !it.is_empty()).map(|it| format!(" ({it})")).unwrap_or_default();
        let names = Some(change.names()).filter(|it| !it.is_empty()).map(|it| format!(": {it}")).unwrap_or_default();
        lines.push(output::cell(&format!("{}{reason}{names}", change.headline())));
    }
    if effects.changes.len() > SHOWN_MAX {
        lines.push(format!("and {} more changes of access, which `--json` lists", effects.changes.len() - SHOWN_MAX));
    }
    lines.extend(effects.caveat());
    lines
}
