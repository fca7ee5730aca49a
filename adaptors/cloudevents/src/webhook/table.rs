//! The route table of webhook subscriptions, which drives both dispatch and the OpenAPI document.

use crate::http::resource::Resource;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    List,
    Create,
    Get,
    Replace,
    Patch,
    Delete,
    /// Lists recent attempts.
    Deliveries,
    /// Sends a test event.
    Test,
    Pause,
    Enable,
    /// Sends a range of the topic's events again.
    Replay,
    /// Ends the delays of the events that wait for a retry.
    Retry,
    /// Sends one event again.
    Resend,
    ListDeadLetters,
    ResendDeadLetters,
    DiscardDeadLetters,
    /// Completes a deferred handshake.
    Consent,
}

pub(crate) const RESOURCES: &[Resource<Action>] = &[
    Resource { path: "/v1/subscriptions", actions: &[("GET", Action::List), ("POST", Action::Create)] },
    Resource {
        path: "/v1/subscriptions/{id}",
        actions: &[
            ("GET", Action::Get),
            ("PUT", Action::Replace),
            ("PATCH", Action::Patch),
            ("DELETE", Action::Delete),
        ],
    },
    Resource { path: "/v1/subscriptions/{id}/deliveries", actions: &[("GET", Action::Deliveries)] },
    Resource { path: "/v1/subscriptions/{id}/test", actions: &[("POST", Action::Test)] },
    Resource { path: "/v1/subscriptions/{id}/pause", actions: &[("POST", Action::Pause)] },
    Resource { path: "/v1/subscriptions/{id}/enable", actions: &[("POST", Action::Enable)] },
    Resource { path: "/v1/subscriptions/{id}/replay", actions: &[("POST", Action::Replay)] },
    Resource { path: "/v1/subscriptions/{id}/retry", actions: &[("POST", Action::Retry)] },
    Resource { path: "/v1/subscriptions/{id}/resend", actions: &[("POST", Action::Resend)] },
    Resource {
        path: "/v1/subscriptions/{id}/dead-letters",
        actions: &[("GET", Action::ListDeadLetters), ("DELETE", Action::DiscardDeadLetters)],
    },
    Resource {
        path: "/v1/subscriptions/{id}/dead-letters/resend",
        actions: &[("POST", Action::ResendDeadLetters)],
    },
    Resource {
        path: "/v1/subscriptions/{id}/consent/{token}",
        actions: &[("GET", Action::Consent), ("POST", Action::Consent)],
    },
];
