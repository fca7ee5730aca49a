//! The route table, which drives both dispatch and the OpenAPI document. Webhooks have their own table.

use super::resource::Resource;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Publishes to the topic in the path.
    Publish,
    /// Publishes to the topic in the event's subject or in the query.
    PublishBySubject,
    PublishToQueue,
    PublishToExchange,
    /// Long-polls a consumer group.
    Poll,
    PollQueue,
    /// Publishes an event and waits for its reply.
    Call,
    CallQueue,
    Presence,
    History,
    /// Returns the current cursor of a topic or pattern.
    Cursor,
    /// Removes events from a topic.
    RemoveHistory,
    /// Erases and deletes the topics that match a pattern.
    EraseTopics,
    Settle,
    Jobs(JobAction),
    Stream,
    /// Validates a stream request without subscribing.
    StreamHead,
    /// Replaces the credentials of a running stream.
    RefreshStream,
    /// Revokes the tokens of a JWT user.
    Revoke,
    /// Serves the OpenAPI document.
    Describe,
    /// Serves the AsyncAPI document.
    DescribeChannels,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobAction {
    Add,
    Get,
    Reschedule,
    Cancel,
    ListSchedules,
    SetSchedule,
    DeleteSchedule,
}

impl Action {
    /// Returns whether the request body holds events.
    pub(crate) fn publishes(self) -> bool {
        self.only_publishes() || matches!(self, Self::Call | Self::CallQueue)
    }

    /// Returns whether the action publishes events without waiting for a reply.
    pub(crate) fn only_publishes(self) -> bool {
        matches!(
            self,
            Self::Publish | Self::PublishBySubject | Self::PublishToQueue | Self::PublishToExchange
        )
    }
}

pub(crate) const RESOURCES: &[Resource<Action>] = &[
    Resource {
        path: "/v1/topics/{*topic}/events",
        actions: &[("GET", Action::Poll), ("POST", Action::Publish)],
    },
    Resource { path: "/v1/topics/{*topic}/request", actions: &[("POST", Action::Call)] },
    Resource { path: "/v1/topics/{*topic}/presence", actions: &[("GET", Action::Presence)] },
    Resource { path: "/v1/topics/{*topic}/cursor", actions: &[("GET", Action::Cursor)] },
    Resource {
        path: "/v1/topics/{*topic}/history",
        actions: &[("GET", Action::History), ("DELETE", Action::RemoveHistory)],
    },
    Resource {
        path: "/v1/queues/{*queue}/events",
        actions: &[("GET", Action::PollQueue), ("POST", Action::PublishToQueue)],
    },
    Resource { path: "/v1/queues/{*queue}/request", actions: &[("POST", Action::CallQueue)] },
    Resource { path: "/v1/queues/{*queue}/jobs", actions: &[("POST", Action::Jobs(JobAction::Add))] },
    Resource {
        path: "/v1/jobs/{*id}",
        actions: &[
            ("GET", Action::Jobs(JobAction::Get)),
            ("PATCH", Action::Jobs(JobAction::Reschedule)),
            ("DELETE", Action::Jobs(JobAction::Cancel)),
        ],
    },
    Resource { path: "/v1/schedules", actions: &[("GET", Action::Jobs(JobAction::ListSchedules))] },
    Resource {
        path: "/v1/schedules/{*name}",
        actions: &[
            ("PUT", Action::Jobs(JobAction::SetSchedule)),
            ("DELETE", Action::Jobs(JobAction::DeleteSchedule)),
        ],
    },
    Resource { path: "/v1/exchanges/{*exchange}/events", actions: &[("POST", Action::PublishToExchange)] },
    Resource { path: "/v1/topics", actions: &[("DELETE", Action::EraseTopics)] },
    Resource { path: "/v1/events", actions: &[("POST", Action::PublishBySubject)] },
    Resource { path: "/v1/acks", actions: &[("POST", Action::Settle)] },
    Resource { path: "/v1/sse", actions: &[("GET", Action::Stream), ("HEAD", Action::StreamHead)] },
    Resource { path: "/v1/sse/refresh", actions: &[("POST", Action::RefreshStream)] },
    Resource { path: "/v1/users/{*user}/revoke", actions: &[("POST", Action::Revoke)] },
    Resource { path: "/v1/openapi.json", actions: &[("GET", Action::Describe)] },
    Resource { path: "/v1/asyncapi.json", actions: &[("GET", Action::DescribeChannels)] },
];
