//! Groups of a queue's jobs, which take turns. Plain data.

use std::num::NonZeroU64;
use std::sync::Arc;

/// A group of a queue, by the hash of its name. What two names have in common by chance is their turn, nothing else.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobGroup(NonZeroU64);

impl JobGroup {
    /// The group with this name. The same in every release: the log holds it.
    #[must_use]
    pub fn named(name: &str) -> Self {
        // FNV-1a
        let hash = name.bytes().fold(0xCBF2_9CE4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3)
        });
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }

    pub(crate) fn number(self) -> u64 {
        self.0.get()
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        NonZeroU64::new(number).map(Self)
    }
}

/// The group that a new job is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewGroup {
    /// Its name.
    pub name: Arc<str>,
    /// The job is refused when as many of the group are queued; None: it never is.
    pub max: Option<u64>,
}

/// What holds a group of a queue back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobGroupRules {
    /// Nothing of it is handed out.
    pub is_paused: bool,
    /// At most so many in so many ms, for pulls that limit the rate of groups, in place of theirs.
    pub rate: Option<(u64, u64)>,
    /// At most so many at once, for pulls that limit that of groups, in place of theirs.
    pub concurrency: Option<u64>,
    /// Nothing of it is handed out before, ms since 1970.
    pub until_ms: Option<u64>,
}

/// Which jobs a pull takes, and how many of one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobChoice {
    /// Of which groups.
    pub from: JobSource,
    /// At most so many of a group in so many ms, unless the group has a limit of its own; None: any number.
    pub rate: Option<(u64, u64)>,
    /// So many of a group at once, unless it has a limit of its own; None: any number.
    pub concurrency: Option<u64>,
}

/// Of which groups a pull takes jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum JobSource {
    /// Jobs without a group first, then groups in turn.
    #[default]
    Any,
    /// Jobs without a group.
    NoGroup,
    /// This one.
    Group(JobGroup),
}

/// A change of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobGroupChange {
    /// Hold it back, or let it go on.
    Pause(bool),
    /// Its own rate: so many in so many ms; None: it has none.
    Rate(Option<(u64, u64)>),
    /// So many at once; None: it has no limit of its own.
    Concurrency(Option<u64>),
    /// Hold it back for so many ms.
    Rest(u64),
}

/// A group as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobGroupInfo {
    /// Queued jobs of it, active ones aside.
    pub queued: u64,
    /// Active ones.
    pub active: u64,
    /// What holds it back.
    pub rules: JobGroupRules,
    /// ms for which nothing of it is handed out.
    pub rest_ms: Option<u64>,
    /// Jobs that were handed out in the time that its rate counts, and ms until that is over; None: nothing is counted.
    pub window: Option<(u64, u64)>,
}
