//! Finds the stronger login with which a denied request would be allowed.

use super::{Context, Fact, PolicyIndex, Verdict};

/// Longest list of alternatives that a login can be asked for.
const ALTERNATIVES_BYTES_MAX: usize = 128;

/// What a new login must have. An entry may have alternatives, separated by commas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StepUp {
    /// Authentication methods (`amr`).
    pub methods: Vec<String>,
    /// Levels (`acr`, or SAML's context classes).
    pub levels: Vec<String>,
}

impl Context {
    /// These circumstances with a login that has exactly these methods and levels.
    pub fn with_strength(mut self, strength: StepUp) -> Self {
        self.unknown.retain(|fact| !matches!(fact, Fact::LoginMethods | Fact::LoginLevels));
        Self { auth_methods: strength.methods, auth_levels: strength.levels, ..self }
    }
}

impl PolicyIndex {
    /// Every method and level that can grant access.
    pub fn strongest_login(&self) -> StepUp {
        let tags = self.tags();
        StepUp { methods: tags.methods.iter().cloned().collect(), levels: tags.levels.iter().cloned().collect() }
    }
}

/// Finds the fewest methods and levels with which `decide` allows a request, and that verdict. None if no login helps.
pub fn step_up(
    policies: &PolicyIndex,
    context: &Context,
    decide: impl Fn(&Context) -> Verdict,
) -> Option<(StepUp, Verdict)> {
    let strongest = policies.strongest_login();
    if strongest == StepUp::default() {
        return None;
    }
    let allowed =
        |strength: &StepUp| Some(decide(&context.clone().with_strength(strength.clone()))).filter(|it| it.allowed);
    let mut verdict = allowed(&strongest)?;
    let mut needed = strongest.clone();
    // Methods are left out first: every provider can be asked for a level, but few for a method.
    let methods = strongest.methods.iter().map(|method| (Some(method), None));
    for (method, level) in methods.chain(strongest.levels.iter().map(|level| (None, Some(level)))) {
        let mut fewer = needed.clone();
        fewer.methods.retain(|other| Some(other) != method);
        fewer.levels.retain(|other| Some(other) != level);
        if let Some(still) = allowed(&fewer) {
            (needed, verdict) = (fewer, still);
        }
    }
    let methods = with_alternatives(&needed.methods, &strongest.methods, |methods| {
        allowed(&StepUp { methods, ..needed.clone() }).is_some()
    });
    let levels = with_alternatives(&needed.levels, &strongest.levels, |levels| {
        allowed(&StepUp { levels, ..needed.clone() }).is_some()
    });
    (needed != StepUp::default()).then_some((StepUp { methods, levels }, verdict))
}

/// Adds to each of `needed` the others that would do as well.
fn with_alternatives(needed: &[String], all: &[String], would_do: impl Fn(Vec<String>) -> bool) -> Vec<String> {
    let extended = |(at, one): (usize, &String)| {
        let mut entry = one.clone();
        for other in all.iter().filter(|other| !needed.contains(other)) {
            let mut replaced = needed.to_vec();
            replaced[at].clone_from(other);
            if entry.len() + other.len() < ALTERNATIVES_BYTES_MAX && would_do(replaced) {
                entry = format!("{entry},{other}");
            }
        }
        entry
    };
    needed.iter().enumerate().map(extended).collect()
}
