//! Warnings about job options that are accepted for compatibility but have no effect. bunqueue ignores them
//! too.
//!
//! They are `keepLogs`, `sizeLimit`, `debounceId`, `debounceTtl`, `repeat.immediately` and `repeat.jobId`,
//! and options that lack their companion, such as `dedup` without `uniqueKey` or `groupMaxSize` without
//! `groupId`.

use framegate_adaptor_api::ServerState;

use super::fields::Fields;
use crate::codec::Item;

/// Job options that `PUSH` supports, but that other commands that create jobs may ignore.
#[rustfmt::skip]
const JOB_OPTIONS: &[&str] = &[
    "childrenIds", "continueParentOnFailure", "debounceId", "debounceTtl", "dedup", "dependsOn", "failParentOnFailure",
    "groupId", "groupMaxSize", "ignoreDependencyOnFailure", "jobId", "keepLogs", "lifo", "parentId", "priority",
    "removeDependencyOnFailure", "repeat", "sizeLimit", "stackTraceLimit", "stallTimeout", "tags", "timestamp", "ttl",
    "uniqueKey",
];

/// Logs a warning, once per server for each option and context.
pub(crate) fn warn_ignored(state: &ServerState, option: &'static str, context: &'static str) {
    if state.should_warn(context, option) {
        tracing::warn!("job option {option} has no effect {context}");
    }
}

/// Warns about the options of a new job that have no effect.
pub(crate) fn warn_ignored_options(state: &ServerState, fields: &Fields<'_>) {
    const ALWAYS: &str = "on the server";
    for option in ["keepLogs", "sizeLimit", "debounceId", "debounceTtl"] {
        if fields.is_truthy(option) {
            warn_ignored(state, option, ALWAYS);
        }
    }
    for option in ["removeOnComplete", "removeOnFail"] {
        if fields.is_truthy(option) && fields.item(option) != Some(Item::Bool(true)) {
            warn_ignored(state, option, "as a count or an age; it is treated as true");
        }
    }
    for (option, required, context) in
        [("dedup", "uniqueKey", "without uniqueKey"), ("groupMaxSize", "groupId", "without groupId")]
    {
        if fields.is_truthy(option) && !fields.is_truthy(required) {
            warn_ignored(state, option, context);
        }
    }
    match fields.map("repeat") {
        Ok(None) => {}
        Ok(Some(repeat)) => {
            for option in ["immediately", "jobId"].into_iter().filter(|option| repeat.is_truthy(option)) {
                warn_ignored(state, option, "in repeat");
            }
        }
        Err(_) => warn_ignored(state, "repeat", "unless it is an object"),
    }
}

/// Warns about the job options in `fields` that the caller does not pass on.
pub(crate) fn warn_unused_options(
    state: &ServerState,
    fields: &Fields<'_>,
    context: &'static str,
    is_used: impl Fn(&str) -> bool,
) {
    for option in JOB_OPTIONS.iter().filter(|option| fields.is_truthy(option) && !is_used(option)) {
        warn_ignored(state, option, context);
    }
}
