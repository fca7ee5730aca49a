//! Event names and subscription patterns (`*`, or a prefix such as `queue:*`).

/// The names that clients may subscribe to. Those missing from `docs/protocols/bunqueue.md` are never emitted.
#[rustfmt::skip]
const NAMES: &[(&str, &[&str])] = &[
    ("job", &[
        "pushed", "active", "completed", "failed", "removed", "promoted", "progress", "delayed", "stalled", "retried", "discarded",
        "priority-changed", "data-updated", "delay-changed", "timeout", "lock-expired", "deduplicated", "duplicated",
        "waiting-children", "dependencies-resolved", "moved-to-delayed", "expired", "paused", "resumed",
    ]),
    ("queue", &["created", "removed", "paused", "resumed", "drained", "cleaned", "obliterated", "counts", "idle", "threshold"]),
    ("dlq", &["added", "retried", "retry-all", "purged", "auto-retried", "expired"]),
    ("flow", &["completed", "failed"]),
    ("cron", &["created", "updated", "deleted", "fired", "missed", "skipped"]),
    ("worker", &["connected", "disconnected", "heartbeat", "idle", "removed-stale", "overloaded", "error"]),
    ("ratelimit", &["set", "cleared", "hit", "rejected"]),
    ("concurrency", &["set", "cleared", "rejected"]),
    ("webhook", &["added", "removed", "fired", "failed", "enabled", "disabled"]),
    ("batch", &["pushed", "pulled"]),
    ("client", &["connected", "disconnected"]),
    ("auth", &["failed"]),
    ("cleanup", &["orphans-removed", "stale-deps-removed"]),
    ("health", &["status"]),
    ("stats", &["snapshot"]),
    ("storage", &["status", "backup-started", "backup-completed", "backup-failed", "size-warning"]),
    ("server", &["started", "shutdown", "recovered", "memory-warning"]),
    ("memory", &["compacted"]),
    ("config", &["stall-changed", "dlq-changed"]),
];

/// Returns whether `pattern` is a valid subscription.
pub(crate) fn is_known(pattern: &str) -> bool {
    let Some((group, suffix)) = pattern.split_once(':') else { return pattern == "*" };
    let names = NAMES.iter().find(|(known, _)| *known == group).map(|(_, names)| *names);
    names.is_some_and(|names| suffix == "*" || names.contains(&suffix))
}

pub(crate) fn matches(pattern: &str, name: &str) -> bool {
    let group = pattern.strip_suffix('*');
    group.map_or(pattern == name, |group| name.starts_with(group))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_names_and_patterns_are_valid() {
        assert!(["*", "job:*", "job:pushed", "queue:counts"].into_iter().all(is_known));
        assert!(["", "job", "job:", "nope", "job:nope", "nope:*", ":*"].into_iter().all(|p| !is_known(p)));
    }

    #[test]
    fn wildcards_match_by_prefix() {
        assert!(
            matches("*", "job:pushed")
                && matches("job:*", "job:pushed")
                && matches("job:pushed", "job:pushed")
        );
        assert!(!matches("queue:*", "job:pushed") && !matches("job:push", "job:pushed"));
    }
}
