//! What the manual promises about names. Shares no code with the product: it is told what was done, and whom each object then
//! admits and restricts.

use std::collections::{BTreeMap, BTreeSet};

use selvedge_domain::Id;

/// A user or group, as its directory has it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Holder {
    pub directory: &'static str,
    pub name: &'static str,
    pub external_id: &'static str,
}

/// The living holders whom an object admits, and those whom it restricts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sets {
    pub granted: BTreeSet<Id>,
    pub restricted: BTreeSet<Id>,
}

/// The names in an object, and what they meant when it was accepted.
#[derive(Clone, Debug, Default)]
pub struct File {
    pub names: Vec<String>,
    pub sets: Sets,
    /// Those of the names that were waiting for their first holder.
    waiting: Vec<String>,
    /// The holders of the names whose place was empty.
    departed: Vec<Id>,
}

#[derive(Clone, Default)]
pub struct Reference {
    /// Leads: a group that a directory pushes again is a stranger.
    pub is_strict: bool,
    /// A restricted name without a directory covers all directories.
    pub covers_all_directories: bool,
    pub living: BTreeMap<Id, Holder>,
    pub objects: [File; 2],
    pub files: Vec<File>,
    /// Everything that anybody has been called.
    pub history: Vec<(Id, Holder)>,
    /// The same, since an object first admitted or restricted them.
    pub named: Vec<(Id, Holder)>,
    /// For each object, what those whom it restricts have given up.
    given_up: [Vec<Holder>; 2],
    /// The first of each series of holders who count as the same.
    originals: BTreeMap<Id, Id>,
    deleted_groups: Vec<(Id, Holder)>,
    /// Those who were settled as different from somebody.
    released: BTreeSet<Id>,
}

type Verdict = Result<(), String>;

impl Reference {
    /// A directory has created, changed or deleted somebody.
    pub fn directory_event(&mut self, id: Id, new: Option<Holder>, is_group: bool, now: &[Sets; 2]) -> Verdict {
        let old = self.living.remove(&id);
        self.living.extend(new.map(|new| (id, new)));
        self.history.extend(new.map(|new| (id, new)));
        let mut is_pushed_again = false;
        match (old, new) {
            (Some(old), None) if is_group => self.deleted_groups.push((id, old)),
            (None, Some(new)) if !self.is_strict || new.directory == "local" => {
                let is_same = |(_, old): &mut (Id, Holder)| (old.directory, old.name) == (new.directory, new.name);
                for (earlier, _) in Vec::from_iter(self.deleted_groups.extract_if(.., is_same)) {
                    self.merge(earlier, id);
                    is_pushed_again = true;
                }
            }
            _ => {}
        }
        for (at, now) in now.iter().enumerate() {
            let File { names, sets: before, .. } = &self.objects[at];
            let is_first = names.iter().any(|name| new.is_some_and(|new| new.has(name)) && self.waits(name));
            let may_gain = |gainer: &Id| *gainer == id && (is_first || is_pushed_again);
            ensure(now.granted.difference(&before.granted).all(may_gain), "a directory has given access")?;
            let keeps = |then: &BTreeSet<Id>, now| self.alive(then).is_subset(now);
            ensure(keeps(&before.granted, &now.granted), "a directory has taken access away")?;
            ensure(keeps(&before.restricted, &now.restricted), "a directory has lifted a restriction")?;
            if let Some(new) = new {
                let takes_external_id =
                    !new.external_id.is_empty() && old.is_none_or(|it| it.external_id != new.external_id);
                let follows = |earlier: &Holder| {
                    earlier.directory == new.directory
                        && (earlier.name == new.name || (takes_external_id && earlier.external_id == new.external_id))
                };
                let is_written = self.covers_all_directories && names.iter().any(|name| new.has(name));
                let must_join = (is_written || self.given_up[at].iter().any(follows)) && !self.released.contains(&id);
                ensure(!must_join || now.restricted.contains(&id), "somebody took a restricted name, and is free")?;
            }
            if let Some(old) = old.filter(|_| before.restricted.contains(&id)) {
                let keeps_external_id = new.is_some_and(|new| new.external_id == old.external_id);
                self.given_up[at]
                    .push(Holder { external_id: if keeps_external_id { "" } else { old.external_id }, ..old });
            }
        }
        let left = self.objects.iter_mut().filter(|object| new.is_none() && object.sets.granted.contains(&id));
        left.for_each(|object| object.departed.push(id));
        self.observe(now);
        Ok(())
    }

    /// Names were applied to an object. `earlier` is the accepted file of which they are a spelling.
    pub fn applied(
        &mut self,
        at: usize,
        names: Vec<String>,
        earlier: Option<&File>,
        now: Option<&[Sets; 2]>,
    ) -> Verdict {
        let sole_holders: Option<Vec<_>> = names.iter().map(|name| self.sole_holder(name)).collect();
        let Some(now) = now else { return ensure(sole_holders.is_none(), "a file without a shared name was refused") };
        if let Some(holders) = sole_holders {
            let named = &now[at].granted | &now[at].restricted;
            ensure(named == self.alive(&holders.into_iter().collect()), "a file does not mean its only holders")?;
        }
        if let Some(earlier) = earlier {
            let had = &earlier.sets.granted | &self.objects[at].sets.granted;
            ensure(
                now[at].granted.iter().all(|id| self.may_have(*id, &had, earlier)),
                "an old file admits a stranger",
            )?;
            // A directory in a name also leaves out whoever only shares a restriction with somebody elsewhere.
            let is_in_scope = |id: &Id| {
                let mut same = self.history.iter().filter(|(other, _)| self.original(*other) == self.original(*id));
                !same.any(|(_, holder)| names.iter().any(|name| is_elsewhere(name, holder.directory)))
            };
            let mut covered = self.alive(&earlier.sets.restricted).into_iter().filter(is_in_scope);
            ensure(
                covered.all(|id| now[at].restricted.contains(&id) || self.released.contains(&id)),
                "an old file restricts fewer",
            )?;
        }
        ensure(now[1 - at] == self.objects[1 - at].sets, "a file has changed another object")?;
        self.replace(at, names, now);
        self.files.push(self.objects[at].clone());
        Ok(())
    }

    /// Both objects were rolled back to what they were `then`. `names` are those that the rollback has written:
    /// an old file may have one name for two holders whom the object has.
    pub fn rolled_back(
        &mut self,
        then: &[File; 2],
        names: [Vec<String>; 2],
        is_export: bool,
        now: &[Sets; 2],
    ) -> Verdict {
        for (at, names) in names.into_iter().enumerate() {
            let (then, sets) = (&then[at], &now[at]);
            let is_back = |id: &Id| sets.granted.iter().any(|other| self.original(*other) == self.original(*id));
            ensure(!is_export || self.alive(&then.sets.granted).iter().all(is_back), "a rollback leaves somebody out")?;
            ensure(
                sets.granted.iter().all(|id| self.may_have(*id, &then.sets.granted, then)),
                "a rollback admits a stranger",
            )?;
            ensure(self.alive(&then.sets.restricted).is_subset(&sets.restricted), "a rollback misses somebody")?;
            self.replace(at, names, now);
        }
        Ok(())
    }

    /// An administrator has said that two holders are the same.
    pub fn settled_as_same(&mut self, earlier: Id, later: Id, now: &[Sets; 2]) -> Verdict {
        self.merge(earlier, later);
        for (object, now) in self.objects.iter().zip(now) {
            let mut gainers = now.granted.difference(&object.sets.granted);
            ensure(gainers.all(|id| *id == later), "settling has admitted a third")?;
            ensure(object.sets.restricted.is_subset(&now.restricted), "settling as the same has lifted a restriction")?;
            let pair = self.alive(&[earlier, later].into());
            ensure(
                pair.is_subset(&now.restricted) || pair.is_disjoint(&now.restricted),
                "a restriction is not shared",
            )?;
        }
        self.observe(now);
        Ok(())
    }

    /// An administrator has said that two holders are different, which ends the promises about earlier files.
    pub fn settled_as_different(&mut self, earlier: Id, later: Id, now: &[Sets; 2]) -> Verdict {
        for (File { sets: before, .. }, now) in self.objects.iter().zip(now) {
            let was_same = |id: &Id| self.original(*id) == self.original(later);
            ensure(now.granted.difference(&before.granted).all(was_same), "settling as different has given access")?;
            ensure(before.granted.difference(&now.granted).all(was_same), "settling has shut out a third")?;
        }
        self.released.extend([earlier, later]);
        // A deleted group's place is empty again.
        let last = self.history.iter().rev().find(|(id, _)| *id == earlier && !self.living.contains_key(id));
        self.deleted_groups.extend(last.filter(|_| self.originals.contains_key(&later)));
        (self.files, self.given_up) = Default::default();
        self.observe(now);
        Ok(())
    }

    fn replace(&mut self, at: usize, names: Vec<String>, now: &[Sets; 2]) {
        self.given_up[at].clear();
        self.observe(now);
        let waiting = names.iter().filter(|name| self.waits(name)).cloned().collect();
        let is_named =
            |id: &Id, holder: &Holder| names.iter().any(|name| holder.has(name) || name.ends_with(&format!("#{id}")));
        let departed = self.history.iter().filter(|(id, holder)| !self.living.contains_key(id) && is_named(id, holder));
        let mut departed = Vec::from_iter(departed.map(|(id, _)| *id));
        // A rollback leaves a name waiting if it has got several holders since.
        for name in &names {
            let holders = BTreeSet::from_iter(self.history.iter().filter(|(_, it)| it.has(name)).map(|(id, _)| *id));
            if self.alive(&holders) == holders && holders.is_disjoint(&now[at].granted) {
                departed.extend(holders);
            }
        }
        self.objects[at] = File { names, waiting, departed, sets: now[at].clone() };
    }

    fn observe(&mut self, now: &[Sets; 2]) {
        self.objects.iter_mut().zip(now).for_each(|(object, now)| object.sets = now.clone());
        let mut named = BTreeSet::from_iter(self.named.iter().map(|(id, _)| *id));
        named.extend(now.iter().flat_map(|sets| &sets.granted | &sets.restricted));
        let current = Vec::from_iter(self.alive(&named).into_iter().map(|id| (id, self.living[&id])));
        self.named.extend(Vec::from_iter(current.into_iter().filter(|entry| !self.named.contains(entry))));
    }

    fn merge(&mut self, earlier: Id, later: Id) {
        let (earlier, later) = (self.original(earlier), self.original(later));
        self.originals.extend((earlier != later).then_some((later, earlier)));
    }

    fn original(&self, id: Id) -> Id {
        self.originals.get(&id).map_or(id, |earlier| self.original(*earlier))
    }

    /// Returns true for one of `had`, and for whoever has got a place that was waiting or empty when the file was accepted.
    fn may_have(&self, id: Id, had: &BTreeSet<Id>, file: &File) -> bool {
        let is_same = |other: &Id| self.original(*other) == self.original(id);
        let was_awaited = |holder: &Holder| file.waiting.iter().any(|name| holder.has(name));
        had.iter().chain(&file.departed).any(is_same)
            || self.history.iter().any(|(other, holder)| is_same(other) && was_awaited(holder))
    }

    fn waits(&self, name: &str) -> bool {
        !name.contains('#') && !self.named.iter().any(|(_, holder)| holder.has(name))
    }

    /// The only holder that a name has ever had, if they have shared no name or `externalId` with anybody.
    fn sole_holder(&self, name: &str) -> Option<Id> {
        let (id, _) = self.living.iter().find(|(_, holder)| holder.has(name))?;
        let (own, others): (Vec<_>, Vec<_>) = self.history.iter().partition(|(other, _)| other == id);
        let shares = |one: &Holder, other: &Holder| {
            one.name == other.name || (!one.external_id.is_empty() && one.external_id == other.external_id)
        };
        let is_alone = own.iter().all(|(_, own)| !others.iter().any(|(_, other)| shares(own, other)));
        let is_merged = self.originals.iter().any(|(later, earlier)| [later, earlier].contains(&id));
        (is_alone && !is_merged).then_some(*id)
    }

    fn alive(&self, ids: &BTreeSet<Id>) -> BTreeSet<Id> {
        ids.iter().copied().filter(|id| self.living.contains_key(id)).collect()
    }
}

impl Holder {
    pub fn has(&self, written: &str) -> bool {
        [self.name, &format!("{}/{}", self.directory, self.name)].iter().any(|name| name.eq_ignore_ascii_case(written))
    }
}

fn is_elsewhere(written: &str, directory: &str) -> bool {
    written.split_once('/').is_some_and(|(own, _)| !own.eq_ignore_ascii_case(directory))
}

pub fn ensure(holds: bool, violation: &str) -> Verdict {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}
