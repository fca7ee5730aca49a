//! What ties jobs to each other, as the log knows it: by vhost and id, for jobs that are tied to others only. It goes when the job
//! goes. What children came to is kept until their parent has ended.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use crate::types::flow::{ChildDeath, ChildOutcome};
use crate::types::job::JobId;
use crate::types::name::Name;

/// A snapshot shares as many maps; whoever changes one afterwards copies it.
const MAPS: usize = 256;
/// Memory that a need takes with its id and what finds it, about.
const NEED_BYTES: usize = 250;

/// Of which vhost, and its id.
pub(crate) type JobKey = (Name, JobId);

/// What a job is tied to.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Ties {
    /// Whose child it is, and the queue of that one when it is known.
    pub(crate) parent: Option<(JobId, Option<Name>)>,
    /// The queue in which the parent was found, and authorized, when the client did not name one.
    pub(crate) authorized_queue: Option<Name>,
    pub(crate) on_death: ChildDeath,
    /// Parent or children are others than when the job was made.
    pub(crate) is_changed: bool,
    /// What it needs.
    pub(crate) needs: BTreeMap<JobId, Need>,
    /// How many of them it waits for.
    awaited: usize,
}

/// A job that another one needs.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Need {
    /// Its place among the others.
    pub(crate) number: u32,
    pub(crate) is_child: bool,
    /// It is waited for, or was until it was done.
    pub(crate) is_awaited: bool,
    /// It has ended, as far as this one minds.
    pub(crate) is_over: bool,
    /// Its queue and what it came to.
    pub(crate) end: Option<(Name, ChildOutcome)>,
}

impl Need {
    fn is_waited_for(&self) -> bool {
        self.is_awaited && !self.is_over
    }

    /// Memory that it takes with what finds it.
    fn bytes(&self) -> usize {
        let end = self.end.as_ref().map_or(0, |(_, outcome)| match outcome {
            ChildOutcome::Result(result) => result.len(),
            ChildOutcome::Death(error) | ChildOutcome::Excused(error) => error.len(),
        });
        NEED_BYTES + end
    }
}

impl Ties {
    /// Of a job that needs nobody.
    pub(crate) fn new(parent: Option<(JobId, Option<Name>)>, on_death: ChildDeath) -> Self {
        Self { parent, on_death, ..Self::default() }
    }

    /// How many jobs it waits for.
    pub(crate) fn awaited(&self) -> usize {
        self.awaited
    }

    /// It waits for none of them any more.
    pub(crate) fn wait_for_none(&mut self) {
        self.needs.values_mut().for_each(|need| need.is_awaited = false);
        self.awaited = 0;
    }

    /// Ids of those needs that are wanted, in their order.
    pub(crate) fn ids(&self, is_wanted: impl Fn(&Need) -> bool) -> Vec<JobId> {
        let mut wanted: Vec<_> = self.needs.iter().filter(|(_, need)| is_wanted(need)).collect();
        wanted.sort_unstable_by_key(|(_, need)| need.number);
        wanted.into_iter().map(|(id, _)| JobId::clone(id)).collect()
    }

    /// One of them is this from now on; None: it is needed no more. Gives what it was.
    pub(crate) fn put(&mut self, id: JobId, need: Option<Need>) -> Option<Need> {
        self.awaited += usize::from(need.as_ref().is_some_and(Need::is_waited_for));
        let was = match need {
            Some(need) => self.needs.insert(id, need),
            None => self.needs.remove(&id),
        };
        self.awaited -= usize::from(was.as_ref().is_some_and(Need::is_waited_for));
        was
    }
}

/// A part of the table.
pub(crate) type FlowMap = Arc<BTreeMap<JobKey, Arc<Ties>>>;

/// See the module.
#[derive(Debug)]
pub(crate) struct Flows {
    maps: Vec<FlowMap>,
    /// Jobs that have not ended, as far as anybody knows, and who needs them.
    needed: HashMap<JobKey, BTreeSet<JobId>>,
    /// Memory that ties take, in bytes, about.
    bytes: usize,
}

impl Default for Flows {
    fn default() -> Self {
        Self { maps: vec![FlowMap::default(); MAPS], needed: HashMap::new(), bytes: 0 }
    }
}

fn bytes_of(ties: &Ties) -> usize {
    NEED_BYTES + ties.needs.values().map(Need::bytes).sum::<usize>()
}

fn map_of(key: &JobKey) -> usize {
    let mut hasher = DefaultHasher::new();
    key.1.hash(&mut hasher);
    hasher.finish() as usize % MAPS
}

impl Flows {
    /// What a job is tied to.
    pub(crate) fn get(&self, key: &JobKey) -> Option<&Arc<Ties>> {
        // most jobs are tied to none
        if self.is_empty() {
            return None;
        }
        self.maps[map_of(key)].get(key)
    }

    /// Those that need a job which has not ended.
    pub(crate) fn needing(&self, key: &JobKey) -> Vec<JobId> {
        if self.is_empty() {
            return Vec::new();
        }
        self.needed.get(key).into_iter().flatten().cloned().collect()
    }

    /// A job is tied to that from now on.
    pub(in crate::state) fn put(&mut self, key: JobKey, ties: Ties) {
        self.remove(&key);
        for (id, _) in ties.needs.iter().filter(|(_, need)| !need.is_over) {
            self.need(&key, id, true);
        }
        self.bytes += bytes_of(&ties);
        Arc::make_mut(&mut self.maps[map_of(&key)]).insert(key, Arc::new(ties));
    }

    /// Something that a job needs is this from now on; None: it is needed no more.
    pub(in crate::state) fn put_need(&mut self, key: &JobKey, id: JobId, need: Option<Need>) {
        let is_open = need.as_ref().is_some_and(|need| !need.is_over);
        self.need(key, &id, is_open);
        let map = Arc::make_mut(&mut self.maps[map_of(key)]);
        if !map.contains_key(key) {
            self.bytes += NEED_BYTES;
        }
        let ties = Arc::make_mut(map.entry(key.clone()).or_default());
        self.bytes += need.as_ref().map_or(0, Need::bytes);
        let stays = need.is_some();
        let was = ties.put(id, need);
        ties.is_changed |= !stays || was.is_none();
        self.bytes -= was.map_or(0, |was| was.bytes());
    }

    fn need(&mut self, who: &JobKey, id: &JobId, needs: bool) {
        let whom = (who.0.clone(), JobId::clone(id));
        if needs {
            self.needed.entry(whom).or_default().insert(JobId::clone(&who.1));
        } else if let Some(by) = self.needed.get_mut(&whom) {
            by.remove(&who.1);
            if by.is_empty() {
                self.needed.remove(&whom);
            }
        }
    }

    /// No job is tied to another.
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// A job has ended: nobody asks any more what its children came to.
    pub(super) fn ended(&mut self, key: &JobKey) {
        let has_ends = |ties: &Arc<Ties>| ties.needs.values().any(|need| need.end.is_some());
        if !self.get(key).is_some_and(has_ends) {
            return;
        }
        if let Some(ties) = Arc::make_mut(&mut self.maps[map_of(key)]).get_mut(key) {
            let ties = Arc::make_mut(ties);
            self.bytes -= bytes_of(ties);
            ties.needs.values_mut().for_each(|need| need.end = None);
            self.bytes += bytes_of(ties);
        }
    }

    /// A job is gone.
    pub(super) fn remove(&mut self, key: &JobKey) {
        if self.get(key).is_none() {
            return;
        }
        let Some(ties) = Arc::make_mut(&mut self.maps[map_of(key)]).remove(key) else { return };
        self.bytes -= bytes_of(&ties);
        for id in ties.needs.keys() {
            self.need(key, id, false);
        }
    }

    /// Memory that they take, in bytes, about.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(super) fn hash_content(&self, hasher: &mut impl Hasher) {
        let all: BTreeMap<_, _> = self.maps.iter().flat_map(|map| map.iter()).collect();
        format!("{all:?}").hash(hasher);
    }

    /// Shares everything with a snapshot.
    pub(super) fn freeze(&self) -> Vec<FlowMap> {
        self.maps.clone()
    }
}
