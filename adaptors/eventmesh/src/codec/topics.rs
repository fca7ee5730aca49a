//! The topic list in the body of `SUBSCRIBE_REQUEST` and `UNSUBSCRIBE_REQUEST`.

use framegate_adaptor_api::ServerState;
use framegate_adaptor_api::internal::read_array;
use framegate_broker::Name;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::codec::command::Command;
use crate::limits::SUBSCRIPTIONS_MAX;

/// Which subscribers receive a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// One member of the group.
    Clustering,
    /// Every subscriber.
    Broadcasting,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicItem {
    pub(crate) topic: Name,
    pub(crate) mode: Mode,
    /// The command that pushes the topic's messages.
    pub(crate) push: Command,
    is_sync: bool,
}

impl TopicItem {
    pub(crate) fn broadcast(topic: Name) -> Self {
        Self { topic, mode: Mode::Broadcasting, push: Command::BroadcastMessageToClient, is_sync: false }
    }
}

#[derive(Deserialize)]
struct RawList<'a> {
    /// The topic items, which stay unparsed until their number has been checked.
    #[serde(rename = "topicList", borrow)]
    topics: Option<&'a RawValue>,
}

#[derive(Deserialize)]
struct RawItem {
    topic: Option<String>,
    #[serde(default)]
    mode: Option<String>,
    #[serde(default, rename = "type")]
    kind: Option<String>,
}

/// Parses a body, which may be empty. The error is the description to send to the client.
pub(crate) fn parse(body: &[u8]) -> Result<Vec<TopicItem>, String> {
    let list: Option<RawList<'_>> = match body {
        [] => None,
        body => serde_json::from_slice(body).map_err(|error| format!("topicList: {error}"))?,
    };
    let json = list.and_then(|list| list.topics).map_or("[]", RawValue::get);
    let (items, count) =
        read_array(json.as_bytes(), SUBSCRIPTIONS_MAX).map_err(|error| format!("topicList: {error}"))?;
    if count > SUBSCRIPTIONS_MAX {
        return Err(format!("topicList: {count} topics exceed the limit of {SUBSCRIPTIONS_MAX}"));
    }
    items.into_iter().map(parse_item).collect()
}

fn parse_item(item: &RawValue) -> Result<TopicItem, String> {
    let item = RawItem::deserialize(item).map_err(|error| format!("topicList: {error}"))?;
    let topic = item.topic.unwrap_or_default();
    let topic = Name::topic(&topic).map_err(|error| error.to_string())?;
    let mode = match item.mode.as_deref() {
        Some("CLUSTERING") | None => Mode::Clustering,
        Some("BROADCASTING") => Mode::Broadcasting,
        Some(other) => return Err(format!("mode '{other}' must be CLUSTERING or BROADCASTING")),
    };
    let push = match (mode, item.kind.as_deref()) {
        (_, Some(other)) if other != "ASYNC" && other != "SYNC" => {
            return Err(format!("type '{other}' must be ASYNC or SYNC"));
        }
        (Mode::Broadcasting, _) => Command::BroadcastMessageToClient,
        (Mode::Clustering, Some("SYNC")) => Command::RequestToClient,
        (Mode::Clustering, _) => Command::AsyncMessageToClient,
    };
    Ok(TopicItem { topic, mode, push, is_sync: item.kind.as_deref() == Some("SYNC") })
}

pub(crate) fn warn_about_ignored_types(items: &[TopicItem], server: &ServerState) {
    if items.iter().any(|item| item.is_sync && item.mode == Mode::Broadcasting) {
        server.warn_ignored("eventmesh", "type SYNC", "requests are pushed as broadcasts");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_and_type_select_the_push_command() {
        let push = |mode: &str, kind: &str| {
            let json = format!(r#"{{"topicList":[{{"topic":"t","mode":"{mode}","type":"{kind}"}}]}}"#);
            parse(json.as_bytes()).map(|items| items[0].push)
        };
        assert_eq!(push("CLUSTERING", "ASYNC"), Ok(Command::AsyncMessageToClient));
        assert_eq!(push("CLUSTERING", "SYNC"), Ok(Command::RequestToClient));
        assert_eq!(push("BROADCASTING", "SYNC"), Ok(Command::BroadcastMessageToClient));
        assert!(push("UNRECOGNIZED", "ASYNC").unwrap_err().contains("'UNRECOGNIZED'"));
        assert!(push("CLUSTERING", "MAYBE").unwrap_err().contains("'MAYBE'"));
    }

    #[test]
    fn accepts_an_empty_body_and_rejects_invalid_topics() {
        assert_eq!(parse(b""), Ok(vec![]));
        assert_eq!(parse(b"null"), Ok(vec![]));
        assert!(parse(br#"{"topicList":[{"topic":"a*"}]}"#).unwrap_err().contains("a*"));
        assert!(parse(br#"{"topicList":[{}]}"#).unwrap_err().contains("is empty"));
        assert!(parse(b"[").unwrap_err().starts_with("topicList"));
    }
}
