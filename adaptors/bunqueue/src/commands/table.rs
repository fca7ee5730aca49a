//! The table of supported commands.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Command {
    /// The case-sensitive value of `cmd`.
    pub(crate) name: &'static str,
    pub(crate) op: Op,
}

/// Defines `Op` and `COMMANDS` from one list.
macro_rules! commands {
    ($($name:literal => $op:ident,)*) => {
        /// Identifies a command.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Op {
            $($op,)*
        }

        const COMMANDS: &[Command] = &[$(Command { name: $name, op: Op::$op },)*];
    };
}

// Sorted by name for binary search.
commands! {
    "ACK" => Ack,
    "ACKB" => AckBatch,
    "AddLog" => AddLog,
    "AddWebhook" => AddWebhook,
    "Auth" => Auth,
    "Cancel" => Cancel,
    "ChangeDelay" => ChangeDelay,
    "ChangePriority" => ChangePriority,
    "Clean" => Clean,
    "ClearConcurrency" => ClearConcurrency,
    "ClearLogs" => ClearLogs,
    "CompactMemory" => CompactMemory,
    "Count" => Count,
    "Cron" => Cron,
    "CronDelete" => CronDelete,
    "CronGet" => CronGet,
    "CronList" => CronList,
    "DashboardOverview" => DashboardOverview,
    "DashboardQueue" => DashboardQueue,
    "DashboardQueues" => DashboardQueues,
    "Discard" => Discard,
    "Dlq" => Dlq,
    "Drain" => Drain,
    "ExtendLock" => ExtendLock,
    "ExtendLocks" => ExtendLocks,
    "FAIL" => Fail,
    "GetChildrenValues" => GetChildrenValues,
    "GetCountsPerPriority" => GetCountsPerPriority,
    "GetDeduplicationJobId" => GetDeduplicationJobId,
    "GetDlqConfig" => GetDlqConfig,
    "GetDlqStats" => GetDlqStats,
    "GetFailedChildrenValues" => GetFailedChildrenValues,
    "GetGroupActiveCount" => GetGroupActiveCount,
    "GetGroupConcurrency" => GetGroupConcurrency,
    "GetGroupJobsCount" => GetGroupJobsCount,
    "GetGroupRateLimit" => GetGroupRateLimit,
    "GetGroupRateLimitTtl" => GetGroupRateLimitTtl,
    "GetGroupsJobsCount" => GetGroupsJobsCount,
    "GetIgnoredChildrenFailures" => GetIgnoredChildrenFailures,
    "GetJob" => GetJob,
    "GetJobByCustomId" => GetJobByCustomId,
    "GetJobCounts" => GetJobCounts,
    "GetJobs" => GetJobs,
    "GetLogs" => GetLogs,
    "GetProgress" => GetProgress,
    "GetQueueLimits" => GetQueueLimits,
    "GetResult" => GetResult,
    "GetStallConfig" => GetStallConfig,
    "GetState" => GetState,
    "Heartbeat" => Heartbeat,
    "Hello" => Hello,
    "IsGroupPaused" => IsGroupPaused,
    "IsPaused" => IsPaused,
    "JobHeartbeat" => JobHeartbeat,
    "JobHeartbeatB" => JobHeartbeatBatch,
    "ListQueues" => ListQueues,
    "ListWebhooks" => ListWebhooks,
    "ListWorkers" => ListWorkers,
    "Metrics" => Metrics,
    "MoveToDelayed" => MoveToDelayed,
    "MoveToWait" => MoveToWait,
    "MoveToWaitingChildren" => MoveToWaitingChildren,
    "Obliterate" => Obliterate,
    "PULL" => Pull,
    "PULLB" => PullBatch,
    "PUSH" => Push,
    "PUSHB" => PushBatch,
    "PUSHF" => PushFlow,
    "Pause" => Pause,
    "PauseGroup" => PauseGroup,
    "Ping" => Ping,
    "Progress" => Progress,
    "Prometheus" => Prometheus,
    "Promote" => Promote,
    "PromoteJobs" => PromoteJobs,
    "PurgeDlq" => PurgeDlq,
    "RateLimit" => RateLimit,
    "RateLimitClear" => RateLimitClear,
    "RateLimitGroup" => RateLimitGroup,
    "RegisterWorker" => RegisterWorker,
    "RemoveChildDependency" => RemoveChildDependency,
    "RemoveDeduplicationKey" => RemoveDeduplicationKey,
    "RemoveDlqJob" => RemoveDlqJob,
    "RemoveGroupConcurrency" => RemoveGroupConcurrency,
    "RemoveGroupRateLimit" => RemoveGroupRateLimit,
    "RemoveJobDeduplicationKey" => RemoveJobDeduplicationKey,
    "RemoveUnprocessedChildren" => RemoveUnprocessedChildren,
    "RemoveWebhook" => RemoveWebhook,
    "Resume" => Resume,
    "ResumeGroup" => ResumeGroup,
    "RetryCompleted" => RetryCompleted,
    "RetryDlq" => RetryDlq,
    "SetConcurrency" => SetConcurrency,
    "SetDlqConfig" => SetDlqConfig,
    "SetGroupConcurrency" => SetGroupConcurrency,
    "SetGroupRateLimit" => SetGroupRateLimit,
    "SetStallConfig" => SetStallConfig,
    "SetWebhookEnabled" => SetWebhookEnabled,
    "Stats" => Stats,
    "StorageStatus" => StorageStatus,
    "SubscribeEvents" => SubscribeEvents,
    "TrimEvents" => TrimEvents,
    "UnregisterWorker" => UnregisterWorker,
    "UnsubscribeEvents" => UnsubscribeEvents,
    "Update" => Update,
    "UpdateParent" => UpdateParent,
    "WaitJob" => WaitJob,
}

/// Looks up a command by name.
pub(crate) fn command(name: &str) -> Option<&'static Command> {
    let index = COMMANDS.binary_search_by(|command| command.name.cmp(name)).ok()?;
    COMMANDS.get(index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_found_by_its_name() {
        for entry in COMMANDS {
            assert_eq!(command(entry.name), Some(entry));
        }
        assert_eq!(command("ping"), None);
        assert_eq!(command(""), None);
    }
}
