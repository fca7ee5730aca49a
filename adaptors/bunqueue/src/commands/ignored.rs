//! Warnings about job options that are accepted for compatibility but have no effect. bunqueue ignores them too.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::fields::Fields;
use crate::codec::Item;

/// Options of `PUSH` that other ways of creating a job may not pass on.
#[rustfmt::skip]
const JOB_OPTIONS: &[&str] = &[
    "childrenIds", "continueParentOnFailure", "debounceId", "debounceTtl", "dedup", "dependsOn", "failParentOnFailure",
    "groupId", "groupMaxSize", "ignoreDependencyOnFailure", "jobId", "keepLogs", "lifo", "parentId", "priority",
    "removeDependencyOnFailure", "repeat", "sizeLimit", "stackTraceLimit", "stallTimeout", "tags", "timestamp", "ttl",
    "uniqueKey",
];

/// Logs a warning, once per process for each option and context.
pub(crate) fn warn_ignored(option: &'static str, context: &'static str) {
    static WARNED: Mutex<BTreeSet<(&str, &str)>> = Mutex::new(BTreeSet::new());
    if WARNED.lock().unwrap_or_else(PoisonError::into_inner).insert((option, context)) {
        tracing::warn!("job option {option} has no effect {context}");
    }
}

/// Warns about the options of a new job that have no effect.
pub(crate) fn warn_ignored_options(fields: &Fields<'_>) {
    const ALWAYS: &str = "on the server";
    for option in ["keepLogs", "sizeLimit", "debounceId", "debounceTtl"] {
        if fields.is_truthy(option) {
            warn_ignored(option, ALWAYS);
        }
    }
    for option in ["removeOnComplete", "removeOnFail"] {
        if fields.is_truthy(option) && fields.item(option) != Some(Item::Bool(true)) {
            warn_ignored(option, "as a count or an age; it is treated as true");
        }
    }
    for (option, required, context) in
        [("dedup", "uniqueKey", "without uniqueKey"), ("groupMaxSize", "groupId", "without groupId")]
    {
        if fields.is_truthy(option) && !fields.is_truthy(required) {
            warn_ignored(option, context);
        }
    }
    match fields.map("repeat") {
        Ok(None) => {}
        Ok(Some(repeat)) => {
            for option in ["immediately", "jobId"].into_iter().filter(|option| repeat.is_truthy(option)) {
                warn_ignored(option, "in repeat");
            }
        }
        Err(_) => warn_ignored("repeat", "unless it is an object"),
    }
}

/// Warns about the job options in `fields` that the caller does not pass on.
pub(crate) fn warn_unused_options(
    fields: &Fields<'_>,
    context: &'static str,
    is_used: impl Fn(&str) -> bool,
) {
    for option in JOB_OPTIONS.iter().filter(|option| fields.is_truthy(option) && !is_used(option)) {
        warn_ignored(option, context);
    }
}
