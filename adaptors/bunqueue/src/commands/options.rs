//! Parses the name, data and options of a job in PUSH, PUSHB or PUSHF.

use std::borrow::Cow;

use bytes::{BufMut as _, BytesMut};
use framegate_broker::limits::JOB_BATCH_LINKS_MAX;

use super::fields::{CommandError, Fields, check_size, utf16_len};
use super::numbers::{OptionSource, check_numeric_options, duration_ms, priority};
use crate::codec::{Item, Map, Raw, json_units, put_map_header, put_text};
use crate::limits::{ATTEMPTS_MAX, DATA_UNITS_MAX, GROUP_ID_UNITS_MAX, JOB_NAME_UNITS_MAX, UPDATE_BYTES_MAX};

/// The worst-case growth from MessagePack bytes to UTF-16 code units of JSON. Empty binary data takes 2
/// bytes, but 28 units as `{"type":"Buffer","data":[]},`.
const UNITS_PER_BYTE: u64 = 14;
const NOT_SERIALIZABLE: &str = "Job data must be JSON serializable";

/// A validated job submission.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JobInput<'a> {
    pub(crate) name: Cow<'a, str>,
    /// Whether the name was inside the data, as in protocol version 2.
    pub(crate) is_legacy: bool,
    /// One MessagePack value, or empty for `undefined`.
    pub(crate) data: Cow<'a, [u8]>,
    pub(crate) custom_id: Option<Cow<'a, str>>,
    pub(crate) priority: i32,
    pub(crate) delay_ms: u64,
    pub(crate) max_attempts: u32,
    pub(crate) backoff: Backoff,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) unique: Option<Unique<'a>>,
    pub(crate) depends_on: Vec<&'a str>,
    pub(crate) parent_id: Option<&'a str>,
    pub(crate) children_ids: Vec<&'a str>,
    pub(crate) group: Option<Group<'a>>,
    pub(crate) lifo: bool,
    pub(crate) remove_on_complete: bool,
    pub(crate) remove_on_fail: bool,
    pub(crate) durable: bool,
    pub(crate) stall_timeout_ms: Option<u64>,
    pub(crate) stack_trace_limit: u32,
    pub(crate) timestamp_ms: Option<u64>,
    pub(crate) repeat: Option<Raw<'a>>,
    pub(crate) on_child_failure: Policies,
}

/// The delay between attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backoff {
    pub(crate) delay_ms: u64,
    /// `None` if `backoff` is a plain number, which grows exponentially.
    pub(crate) kind: Option<BackoffKind>,
}

/// The value of the `backoff.type` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackoffKind {
    Fixed,
    Exponential,
}

/// De-duplication by key within the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unique<'a> {
    pub(crate) key: Cow<'a, str>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) extend: bool,
    pub(crate) replace: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Group<'a> {
    pub(crate) id: &'a str,
    pub(crate) max_size: Option<i64>,
}

/// How a job's final failure affects its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Policies {
    pub(crate) fail_parent: bool,
    pub(crate) remove_dependency: bool,
    pub(crate) ignore_dependency: bool,
    pub(crate) continue_parent: bool,
}

impl<'a> JobInput<'a> {
    /// Parses a job of PUSH or PUSHB. `id_field` holds the custom id: `jobId` in PUSH and `customId` elsewhere.
    pub(crate) fn read(fields: &Fields<'a>, id_field: &str) -> Result<Self, CommandError> {
        let job = Self::read_unchecked(fields, id_field)?;
        check_numeric_options(fields, OptionSource::Push).map(|()| job)
    }

    /// Like `read`, but a numeric option that is invalid is clamped or ignored.
    pub(crate) fn read_unchecked(fields: &Fields<'a>, id_field: &str) -> Result<Self, CommandError> {
        fields.check_count()?;
        let (name, data, is_legacy) = name_and_data(fields)?;
        let group = group(fields)?;
        let ms = |name: &str| fields.numeric(name).map(duration_ms);
        let max_attempts = fields.numeric("maxAttempts").unwrap_or(3.0);
        let job = Self {
            name,
            is_legacy,
            data,
            custom_id: fields.key(id_field)?,
            priority: fields.numeric("priority").map_or(0, priority),
            // The frame carries a negative delay; see `adaptor`.
            delay_ms: ms("delay").unwrap_or(0),
            max_attempts: max_attempts.ceil().clamp(1.0, ATTEMPTS_MAX as f64) as u32,
            backoff: backoff(fields)?,
            ttl_ms: ms("ttl"),
            // Zero disables the timeout, so a fraction is rounded up.
            timeout_ms: fields.numeric("timeout").map(|ms| duration_ms(ms.ceil())).filter(|ms| *ms > 0),
            unique: unique(fields)?,
            depends_on: fields.texts("dependsOn")?.unwrap_or_default(),
            parent_id: fields.text("parentId"),
            children_ids: fields.texts("childrenIds")?.unwrap_or_default(),
            group,
            lifo: fields.is_truthy("lifo"),
            remove_on_complete: fields.is_truthy("removeOnComplete"),
            remove_on_fail: fields.is_truthy("removeOnFail"),
            durable: fields.is_truthy("durable"),
            stall_timeout_ms: ms("stallTimeout"),
            stack_trace_limit: fields
                .lenient_int("stackTraceLimit")
                .map_or(10, |lines| u32::try_from(lines.max(0)).unwrap_or(u32::MAX)),
            timestamp_ms: fields.lenient_int("timestamp").map(|ms| u64::try_from(ms).unwrap_or(0)),
            repeat: fields.raw("repeat").filter(|raw| raw.item() != Item::Nil),
            on_child_failure: Policies {
                fail_parent: fields.is_truthy("failParentOnFailure"),
                remove_dependency: fields.is_truthy("removeDependencyOnFailure"),
                ignore_dependency: fields.is_truthy("ignoreDependencyOnFailure"),
                continue_parent: fields.is_truthy("continueParentOnFailure"),
            },
        };
        // Tags are only validated here; the frame stores them as given.
        fields.texts("tags")?;
        Ok(job)
    }

    /// Adds this job's dependencies and children to the running total of its batch.
    pub(crate) fn count_links(&self, total: &mut usize) -> Result<(), CommandError> {
        *total += self.depends_on.len() + self.children_ids.len();
        check_size("batch", *total, "dependencies and children", JOB_BATCH_LINKS_MAX)
    }
}

type NameAndData<'a> = (Cow<'a, str>, Cow<'a, [u8]>, bool);

/// The job's name, its data without the name, and whether the name was in the data.
fn name_and_data<'a>(fields: &Fields<'a>) -> Result<NameAndData<'a>, CommandError> {
    let data = fields.raw("data");
    let explicit_name = fields.raw("name").map(Raw::item);
    let (name, data, is_legacy) = match (explicit_name, data.map(Raw::item)) {
        (None, Some(Item::Map(map))) => match map.get("name").map(Raw::item) {
            Some(Item::Text(name)) => (name, Cow::Owned(without_name(map)), true),
            _ => ("default", bytes_of(data), false),
        },
        (None, _) => ("default", bytes_of(data), false),
        (Some(Item::Text(name)), _) => (name, bytes_of(data), false),
        (Some(_), _) => ("", Cow::Borrowed(&[][..]), false),
    };
    if !is_valid_name(name) {
        return Err("Job name must be a non-empty string of at most 256 characters".into());
    }
    check_data(data.as_ref(), fields.raw("data"))?;
    Ok((Cow::Borrowed(name), data, is_legacy))
}

/// Returns whether a job name has 1 to 256 UTF-16 code units.
pub(crate) fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && (name.len() <= JOB_NAME_UNITS_MAX || utf16_len(name) <= JOB_NAME_UNITS_MAX)
}

fn bytes_of(data: Option<Raw<'_>>) -> Cow<'_, [u8]> {
    Cow::Borrowed(data.map_or(&[][..], Raw::bytes))
}

/// Reads and validates the `data` of an Update, which may be larger than that of a new job. The result is
/// empty for `undefined`.
pub(crate) fn updated_data<'a>(fields: &Fields<'a>) -> Result<&'a [u8], CommandError> {
    let Some(raw) = fields.raw("data") else { return Ok(&[]) };
    if json_units(raw).ok_or(NOT_SERIALIZABLE)? > DATA_UNITS_MAX {
        check_size("job data", raw.bytes().len(), "bytes", UPDATE_BYTES_MAX)?;
    }
    Ok(raw.bytes())
}

/// Checks that the data can be serialized as JSON within the size limit.
fn check_data(bytes: &[u8], raw: Option<Raw<'_>>) -> Result<(), CommandError> {
    let Some(raw) = raw else { return Ok(()) };
    let may_be_large = bytes.len() as u64 > DATA_UNITS_MAX / UNITS_PER_BYTE;
    // Only 64-bit integers can be refused, and most data does not contain their marker bytes.
    // A fold without an early exit can be vectorized.
    let may_have_bigint = bytes.iter().fold(false, |any, byte| any | matches!(byte, 0xCF | 0xD3));
    if may_be_large || may_have_bigint {
        match json_units(raw) {
            None => return Err(NOT_SERIALIZABLE.into()),
            Some(units) if units > DATA_UNITS_MAX => return Err("Job data too large (max 10MB)".into()),
            Some(_) => {}
        }
    }
    Ok(())
}

/// Re-encodes a map without its `name` key.
fn without_name(map: Map<'_>) -> Vec<u8> {
    let is_name = |key: Raw<'_>| matches!(key.item(), Item::Text("name"));
    let count = map.filter(|(key, _)| !is_name(*key)).count();
    let mut buffer = BytesMut::new();
    put_map_header(&mut buffer, count);
    for (key, value) in map.filter(|(key, _)| !is_name(*key)) {
        buffer.put_slice(key.bytes());
        buffer.put_slice(value.bytes());
    }
    buffer.into()
}

/// Prepends a `name` key for legacy clients. Returns `None` if `data` is not a map.
pub(crate) fn with_name(data: Raw<'_>, name: &str) -> Option<Vec<u8>> {
    let Item::Map(map) = data.item() else { return None };
    let mut buffer = BytesMut::new();
    put_map_header(&mut buffer, map.count() + 1);
    put_text(&mut buffer, "name");
    put_text(&mut buffer, name);
    for (key, value) in map {
        buffer.put_slice(key.bytes());
        buffer.put_slice(value.bytes());
    }
    Some(buffer.into())
}

fn group<'a>(fields: &Fields<'a>) -> Result<Option<Group<'a>>, CommandError> {
    let max_size = fields.lenient_int("groupMaxSize");
    let id = match fields.item("groupId") {
        None => return Ok(None),
        Some(Item::Text(id)) => id,
        Some(_) => return Err("groupId must be a string".into()),
    };
    check_group_id(id)?;
    Ok(Some(Group { id, max_size }))
}

/// Checks that the id has 1 to 256 characters and no NUL.
pub(crate) fn check_group_id(id: &str) -> Result<(), CommandError> {
    if id.is_empty() {
        return Err("groupId must be a non-empty string".into());
    }
    if utf16_len(id) > GROUP_ID_UNITS_MAX {
        return Err(format!("groupId must be at most {GROUP_ID_UNITS_MAX} characters").into());
    }
    if id.contains('\0') {
        return Err("groupId must not contain NUL characters".into());
    }
    Ok(())
}

fn backoff(fields: &Fields<'_>) -> Result<Backoff, CommandError> {
    let delay_ms = |delay: Option<f64>| delay.map_or(1000, duration_ms);
    let Some(Item::Map(map)) = fields.item("backoff") else {
        return Ok(Backoff { delay_ms: delay_ms(fields.numeric("backoff")), kind: None });
    };
    let map = Fields::checked(map)?;
    // Any other type, such as "linear", is exponential in bunqueue too.
    let kind = if map.text("type") == Some("fixed") { BackoffKind::Fixed } else { BackoffKind::Exponential };
    Ok(Backoff { delay_ms: delay_ms(map.numeric("delay")), kind: Some(kind) })
}

fn unique<'a>(fields: &Fields<'a>) -> Result<Option<Unique<'a>>, CommandError> {
    let Some(key) = fields.key("uniqueKey")? else { return Ok(None) };
    let Some(dedup) = fields.map("dedup")? else {
        return Ok(Some(Unique { key, ttl_ms: None, extend: false, replace: false }));
    };
    Ok(Some(Unique {
        key,
        // Zero means no expiry, whereas a negative TTL has already expired.
        ttl_ms: dedup.numeric("ttl").filter(|ms| *ms != 0.0).map(duration_ms),
        extend: dedup.is_truthy("extend"),
        replace: dedup.is_truthy("replace"),
    }))
}
