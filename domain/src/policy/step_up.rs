//! Finds the stronger login with which a denied request would be allowed.

use super::{Context, Fact, PolicyIndex, Verdict};

/// What a new login must have.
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
    /// Every method and level that a policy names.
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
    (needed != StepUp::default()).then_some((needed, verdict))
}
