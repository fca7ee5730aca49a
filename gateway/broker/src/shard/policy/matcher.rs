//! Evaluates the patterns of one vhost within a budget, and remembers the outcomes of those that backtrack.

use std::mem;

use foldhash::HashMap;

use crate::shared::ObjectKind;
use crate::types::name::Name;
use crate::types::policy::{ObjectClass, Policy, PolicySet, Selection};

/// The budget of a slice, in evaluations of a simple pattern. A backtracking pattern uses all of it.
const SLICE_COST: usize = 1024;
/// The cost of a pattern with counted repetition, whose automaton can be far larger than its text.
const REPETITION_COST: usize = 64;

pub(crate) type Object = (ObjectKind, Name);

/// Whether a name matches each backtracking pattern, by the hash of the pattern's text. An outcome depends on
/// nothing else, so it never becomes wrong.
pub(crate) type Outcomes = Vec<(u64, bool)>;

/// The slice is used up. The same call continues in a later one.
pub(crate) struct Deferred;

#[derive(Default)]
struct Known {
    outcomes: Outcomes,
    stored: Outcomes,
}

/// An object that the next task is about to create.
#[derive(Default)]
struct Prepared {
    outcomes: Outcomes,
    selected: Option<(ObjectClass, Option<Selection>)>,
}

#[derive(Default)]
pub(crate) struct Matcher {
    budget: Budget,
    /// The hashes of the vhost's backtracking patterns.
    backtracking: Vec<u64>,
    /// The existing objects that have outcomes.
    known: HashMap<Object, Known>,
    prepared: HashMap<Object, Prepared>,
    /// Whether `prepared` belongs to a task that is still waiting.
    is_preparing: bool,
}

impl Matcher {
    pub(super) fn enter_slice(&mut self, slice: u64) {
        if mem::replace(&mut self.budget.slice, slice) != slice {
            self.budget.spent = 0;
        }
    }

    pub(super) fn on_policies_changed(&mut self, set: &PolicySet) {
        self.backtracking = set.policies.values().filter(|policy| policy.may_backtrack()).map(hash).collect();
        self.prepared.values_mut().for_each(|prepared| prepared.selected = None);
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.budget.is_spent()
    }

    /// Selects the policies of the objects that a task is about to create.
    pub(crate) fn prepare(
        &mut self,
        set: &PolicySet,
        objects: Vec<(Object, ObjectClass)>,
    ) -> Result<(), Deferred> {
        if !mem::replace(&mut self.is_preparing, true) {
            self.prepared = HashMap::default();
        }
        for (object, class) in objects {
            let name = object.1.clone();
            let prepared = self.prepared.entry(object).or_default();
            if prepared.selected.is_none() {
                let selection = self.budget.select(set, class, &name, &mut prepared.outcomes)?;
                prepared.selected = Some((class, selection));
            }
        }
        self.is_preparing = false;
        Ok(())
    }

    /// Selects the policies of an object at once, even if that exceeds the slice.
    pub(crate) fn select_now(
        &mut self,
        set: &PolicySet,
        object: &Object,
        class: ObjectClass,
    ) -> Option<Selection> {
        if let Some(Prepared { outcomes, selected }) = self.prepared.remove(object) {
            if !outcomes.is_empty() {
                self.known.entry(object.clone()).or_default().outcomes = outcomes;
            }
            if let Some((_, selection)) = selected.filter(|(prepared, _)| *prepared == class) {
                return selection;
            }
        }
        let spent = self.budget.spent;
        let mut overdraft = 0;
        loop {
            self.budget.spent = 0;
            let result = self.select(set, object, class);
            overdraft += self.budget.spent;
            if let Ok(selection) = result {
                self.budget.spent = spent + overdraft;
                return selection;
            }
        }
    }

    /// Selects the policies of an existing object from `set`, which may be a subset of the vhost's.
    pub(crate) fn select(
        &mut self,
        set: &PolicySet,
        object: &Object,
        class: ObjectClass,
    ) -> Result<Option<Selection>, Deferred> {
        if self.backtracking.is_empty() {
            return self.budget.select(set, class, &object.1, &mut Outcomes::new());
        }
        let known = self.known.entry(object.clone()).or_default();
        self.budget.select(set, class, &object.1, &mut known.outcomes)
    }

    /// Adopts outcomes that were read from the store.
    pub(crate) fn restore(&mut self, object: Object, stored: Outcomes) {
        self.known.insert(object, Known { outcomes: stored.clone(), stored });
    }

    /// Returns an object's stored outcomes and those that must replace them, if they differ.
    pub(crate) fn take_unsaved(&mut self, object: &Object, is_durable: bool) -> Option<(Outcomes, Outcomes)> {
        let known = self.known.get_mut(object)?;
        known.outcomes.retain(|(pattern, _)| self.backtracking.contains(pattern));
        let wanted = if is_durable { &known.outcomes[..] } else { &[] };
        let unsaved = (known.stored != wanted).then(|| wanted.to_vec());
        let change = unsaved.map(|new| (mem::replace(&mut known.stored, new.clone()), new));
        if known.outcomes.is_empty() {
            self.known.remove(object);
        }
        change
    }

    /// Forgets a deleted object, and returns its stored outcomes.
    pub(crate) fn forget(&mut self, object: &Object) -> Option<Outcomes> {
        self.known.remove(object).map(|known| known.stored)
    }

    #[cfg(test)]
    pub(super) fn evaluations(&self) -> u64 {
        self.budget.evaluations
    }
}

#[derive(Default)]
struct Budget {
    slice: u64,
    spent: usize,
    #[cfg(test)]
    evaluations: u64,
}

impl Budget {
    fn is_spent(&self) -> bool {
        self.spent >= SLICE_COST
    }

    /// Selects policies, evaluating at most one backtracking pattern that `outcomes` lacks.
    fn select(
        &mut self,
        set: &PolicySet,
        class: ObjectClass,
        name: &str,
        outcomes: &mut Outcomes,
    ) -> Result<Option<Selection>, Deferred> {
        if self.is_spent() {
            return Err(Deferred);
        }
        // Also evaluate the patterns that cannot win now, so that a restart finds every outcome.
        let mut is_complete = true;
        set.select_with(class, &mut |policy| {
            if policy.may_backtrack() && outcome(outcomes, policy).is_none() {
                match self.is_spent() {
                    true => is_complete = false,
                    false => outcomes.push((hash(policy), self.evaluate(policy, name))),
                }
            }
            false
        });
        if !is_complete {
            return Err(Deferred);
        }
        self.spent += set.policies.len().max(1);
        Ok(set.select_with(class, &mut |policy| {
            outcome(outcomes, policy).unwrap_or_else(|| self.evaluate(policy, name))
        }))
    }

    fn evaluate(&mut self, policy: &Policy, name: &str) -> bool {
        #[cfg(test)]
        {
            self.evaluations += 1;
        }
        if policy.may_backtrack() {
            self.spent += SLICE_COST;
        } else if policy.pattern().contains('{') {
            self.spent += REPETITION_COST;
        }
        policy.matches_name(name)
    }
}

fn outcome(outcomes: &Outcomes, policy: &Policy) -> Option<bool> {
    let pattern = policy.may_backtrack().then(|| hash(policy))?;
    outcomes.iter().find(|(other, _)| *other == pattern).map(|(_, is_match)| *is_match)
}

/// FNV-1a. It must never change, because outcomes are stored under it.
fn hash(policy: &Policy) -> u64 {
    let fold = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    policy.pattern().bytes().fold(0xcbf2_9ce4_8422_2325, fold)
}
