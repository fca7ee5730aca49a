//! Parses worker commands: pulls, acknowledgements, failures and heartbeats.

use std::borrow::Cow;

use framegate_broker::Name;
use framegate_broker::limits::JOB_TEXT_BYTES_MAX;

use super::fields::{CommandError, Fields, Range};
use super::numbers::{duration_ms, javascript_number, numeric};
use super::options::check_group_id;
use super::queue_name::checked_queue;
use crate::codec::{Item, Raw, as_text, to_json_lossy};
use crate::limits::{PULL_JOBS_MAX, PULL_WAIT_MS_MAX, STACK_LINES_MAX};

/// The default lock duration.
const LOCK_MS: u64 = 30_000;

/// The fields of a PULL or PULLB command.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Pull<'a> {
    pub(crate) queue: Name,
    pub(crate) count: u32,
    pub(crate) wait_ms: u64,
    /// If set, each job is locked and gets a token.
    pub(crate) owner: Option<&'a str>,
    pub(crate) lock_ms: u64,
    /// Whether jobs stay active after the connection closes.
    pub(crate) detach: bool,
    pub(crate) group: GroupLimits<'a>,
}

/// The group limits specified by a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct GroupLimits<'a> {
    pub(crate) concurrency: Option<i64>,
    /// The maximum number of jobs and the window in ms.
    pub(crate) rate: Option<(i64, i64)>,
    pub(crate) affinity: Affinity<'a>,
}

/// The groups that a pull takes jobs from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Affinity<'a> {
    #[default]
    Any,
    /// Only jobs without a group.
    Ungrouped,
    Group(&'a str),
}

impl<'a> Pull<'a> {
    /// Parses a PULL, or a PULLB if `is_batch` is set.
    pub(crate) fn read(fields: &Fields<'a>, is_batch: bool) -> Result<Self, CommandError> {
        let queue = checked_queue(fields)?;
        let count = match is_batch {
            true => {
                fields.number("count", Range { min: Some(1), ..Range::up_to(PULL_JOBS_MAX) })?.unwrap_or(1)
            }
            false => 1,
        };
        let wait_ms = fields.number("timeout", Range::up_to(PULL_WAIT_MS_MAX))?.unwrap_or(0);
        let lock_ms = lock_ms(fields.raw("lockTtl"), "lockTtl")?;
        Ok(Self {
            queue,
            count: u32::try_from(count).unwrap_or(1),
            wait_ms: wait_ms.unsigned_abs(),
            // Any truthy value requests a lock, including a number.
            owner: fields.is_truthy("owner").then(|| fields.text("owner").unwrap_or_default()),
            lock_ms: lock_ms.unwrap_or(LOCK_MS),
            detach: fields.is_truthy("detach"),
            group: group_limits(fields)?,
        })
    }
}

fn group_limits<'a>(fields: &Fields<'a>) -> Result<GroupLimits<'a>, CommandError> {
    let Some(group) = fields.map("group")? else { return Ok(GroupLimits::default()) };
    let rate = match group.map("limit")? {
        None => None,
        Some(limit) => {
            let max = limit.positive("max", "group.limit.max")?;
            let duration = limit.positive("duration", "group.limit.duration")?;
            match (max, duration) {
                (Some(max), Some(duration)) => Some((max, duration)),
                (None, _) => return Err("group.limit.max must be a positive safe integer".into()),
                (_, None) => return Err("group.limit.duration must be a positive safe integer".into()),
            }
        }
    };
    let affinity = match group.raw("affinity").map(Raw::item) {
        None => Affinity::Any,
        Some(Item::Nil) => Affinity::Ungrouped,
        Some(Item::Text(id)) => check_group_id(id).map(|()| Affinity::Group(id))?,
        Some(_) => return Err("group.affinity must be a string or null".into()),
    };
    Ok(GroupLimits { concurrency: group.positive("concurrency", "group.concurrency")?, rate, affinity })
}

/// A job id and an optional lock token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LockRef<'a> {
    pub(crate) id: Cow<'a, str>,
    pub(crate) token: Option<&'a str>,
}

impl<'a> LockRef<'a> {
    pub(crate) fn read(fields: &Fields<'a>) -> Result<Self, CommandError> {
        let token = fields.text("token").filter(|token| !token.is_empty());
        Ok(Self { id: fields.required_key("id")?, token })
    }
}

/// One job of ACK or ACKB.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Ack<'a> {
    pub(crate) job: LockRef<'a>,
    /// The encoded result, or `None` for `undefined`.
    pub(crate) result: Option<Raw<'a>>,
    /// Forces the removal of the job, regardless of its options.
    pub(crate) remove: Option<bool>,
}

/// Reads the removal flag `name`. A worker can force removal but cannot prevent it, so `false` is ignored.
fn force_remove(fields: &Fields<'_>, name: &str) -> Option<bool> {
    (fields.item(name) == Some(Item::Bool(true))).then_some(true)
}

/// Reads ACK.
pub(crate) fn parse_ack<'a>(fields: &Fields<'a>) -> Result<Ack<'a>, CommandError> {
    let remove = force_remove(fields, "removeOnComplete");
    Ok(Ack { job: LockRef::read(fields)?, result: fields.raw("result"), remove })
}

/// Reads ACKB.
pub(crate) fn parse_ack_batch<'a>(fields: &Fields<'a>) -> Result<Vec<Ack<'a>>, CommandError> {
    let ids = fields.texts("ids")?.ok_or("ids is required")?;
    let tokens = parallel_list(fields, "tokens", ids.len())?;
    let results = parallel_list(fields, "results", ids.len())?;
    let force_remove = parallel_list(fields, "removeOnCompletes", ids.len())?;
    let mut acks = Vec::with_capacity(ids.len());
    for (index, id) in ids.into_iter().enumerate() {
        let item_of = |list: &Option<Vec<Raw<'a>>>| list.as_ref().and_then(|items| items.get(index)).copied();
        let token = item_of(&tokens).and_then(as_text).filter(|token| !token.is_empty());
        let remove = match item_of(&force_remove).map(Raw::item) {
            Some(Item::Bool(true)) => Some(true),
            _ => None,
        };
        let result = item_of(&results).filter(|raw| !raw.is_undefined());
        acks.push(Ack { job: LockRef { id: id.into(), token }, result, remove });
    }
    Ok(acks)
}

/// Reads an optional list that must be as long as `ids`.
fn parallel_list<'a>(
    fields: &Fields<'a>,
    name: &str,
    length: usize,
) -> Result<Option<Vec<Raw<'a>>>, CommandError> {
    let Some(list) = fields.list(name)? else { return Ok(None) };
    if list.count() != length {
        return Err(format!("ACKB {name} length must match ids length").into());
    }
    Ok(Some(list.collect()))
}

/// The fields of a FAIL command.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Fail<'a> {
    pub(crate) job: LockRef<'a>,
    pub(crate) error: Option<Cow<'a, str>>,
    pub(crate) stack: Vec<&'a str>,
    pub(crate) unrecoverable: bool,
    pub(crate) remove: Option<bool>,
}

impl<'a> Fail<'a> {
    pub(crate) fn read(fields: &Fields<'a>) -> Result<Self, CommandError> {
        let stack = match fields.item("stack") {
            Some(Item::List(lines)) => lines.take(STACK_LINES_MAX).filter_map(as_text).collect(),
            _ => Vec::new(),
        };
        Ok(Self {
            job: LockRef::read(fields)?,
            error: fields.message("error")?,
            stack,
            unrecoverable: fields.is_truthy("unrecoverable"),
            remove: force_remove(fields, "removeOnFail"),
        })
    }
}

/// Reads the ids and tokens of JobHeartbeatB or ExtendLocks.
pub(crate) fn parse_locks<'a>(fields: &Fields<'a>) -> Result<Vec<LockRef<'a>>, CommandError> {
    let ids = fields.texts("ids")?.ok_or("ids is required")?;
    let tokens: Vec<_> = fields.list("tokens")?.into_iter().flatten().collect();
    let token = |index: usize| tokens.get(index).copied().and_then(as_text).filter(|token| !token.is_empty());
    Ok(ids
        .into_iter()
        .enumerate()
        .map(|(index, id)| LockRef { id: id.into(), token: token(index) })
        .collect())
}

/// Reads an optional lock duration. One that is not positive counts as missing, because such a lock would
/// expire before any worker could settle its job.
pub(crate) fn lock_ms(raw: Option<Raw<'_>>, label: &str) -> Result<Option<u64>, CommandError> {
    match raw.map(Raw::item) {
        None | Some(Item::Nil | Item::Undefined) => Ok(None),
        Some(item) => Ok(Some(duration_ms(Range::ANY.check(item, label)?.ceil())).filter(|ms| *ms > 0)),
    }
}

/// Reads `progress`, clamped to 0..=100, and its message. A progress that is an object or other text counts
/// as 0, and is the default message.
pub(crate) fn progress<'a>(fields: &Fields<'a>) -> (f64, Option<Cow<'a, str>>) {
    let raw = fields.raw("progress").unwrap_or(Raw::NIL);
    let (number, description) = match raw.item() {
        Item::Bool(flag) => (Some(f64::from(u8::from(flag))), None),
        Item::Text(text) => match javascript_number(text) {
            None => (None, Some(Cow::Borrowed(text))),
            number => (number, None),
        },
        Item::Map(_) | Item::List(_) => (None, to_json_lossy(raw, JOB_TEXT_BYTES_MAX).map(Cow::Owned)),
        item => (numeric(item), None),
    };
    let progress = number.filter(|number| *number > 0.0).map_or(0.0, |number| number.min(100.0));
    (progress, fields.text("message").map(Cow::Borrowed).or(description))
}
