//! Method names in A2A 1.0 and 0.3, and EventMesh's aliases.

use crate::model::Version;

/// An A2A operation, independent of the protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Method {
    Send,
    Stream,
    Get,
    List,
    Cancel,
    Subscribe,
    PushSet,
    PushGet,
    PushList,
    PushDelete,
    ExtendedCard,
}

/// Operation, 1.0 name, 0.3 name, EventMesh's name.
const NAMES: [(Method, &str, &str, &str); 11] = [
    (Method::Send, "SendMessage", "message/send", "message/send"),
    (Method::Stream, "SendStreamingMessage", "message/stream", "message/sendStream"),
    (Method::Get, "GetTask", "tasks/get", "task/get"),
    (Method::List, "ListTasks", "tasks/list", "task/list"),
    (Method::Cancel, "CancelTask", "tasks/cancel", "task/cancel"),
    (Method::Subscribe, "SubscribeToTask", "tasks/resubscribe", "task/subscribe"),
    (
        Method::PushSet,
        "CreateTaskPushNotificationConfig",
        "tasks/pushNotificationConfig/set",
        "notification/config/set",
    ),
    (
        Method::PushGet,
        "GetTaskPushNotificationConfig",
        "tasks/pushNotificationConfig/get",
        "notification/config/get",
    ),
    (
        Method::PushList,
        "ListTaskPushNotificationConfigs",
        "tasks/pushNotificationConfig/list",
        "notification/config/list",
    ),
    (
        Method::PushDelete,
        "DeleteTaskPushNotificationConfig",
        "tasks/pushNotificationConfig/delete",
        "notification/config/delete",
    ),
    (Method::ExtendedCard, "GetExtendedAgentCard", "agent/getAuthenticatedExtendedCard", "agent/card/get"),
];

impl Method {
    /// Resolves a method name, which also determines the protocol version.
    pub(crate) fn parse(name: &str) -> Option<(Self, Version)> {
        NAMES.iter().find_map(|(method, v1, v03, alias)| match name {
            name if name == *v1 => Some((*method, Version::V1)),
            name if name == *v03 || name == *alias => Some((*method, Version::V03)),
            _ => None,
        })
    }

    /// The name that the specification uses in `version`.
    pub(crate) fn name(self, version: Version) -> &'static str {
        let (_, v1, v03, _) = NAMES[self as usize];
        if version == Version::V1 { v1 } else { v03 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn method_names_round_trip() {
        for (index, (method, v1, v03, alias)) in NAMES.into_iter().enumerate() {
            assert_eq!(method as usize, index);
            assert_eq!(Method::parse(v1), Some((method, Version::V1)));
            assert_eq!(Method::parse(v03), Some((method, Version::V03)));
            assert_eq!(Method::parse(alias), Some((method, Version::V03)));
            assert_eq!((method.name(Version::V1), method.name(Version::V03)), (v1, v03));
        }
        for name in ["tasks/send", "tasks/sendSubscribe", "sendMessage", ""] {
            assert_eq!(Method::parse(name), None);
        }
    }
}
