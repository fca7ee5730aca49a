//! The legacy routes under `/eventmesh/`. Those with an equivalent request code respond with `retCode`.

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;
use framegate_adaptor_api::util::CompactJson;
use framegate_broker::{Define, Name, Request as BrokerRequest, TopicSpec};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use serde_json::value::RawValue;

use super::codes::{self, Failure, RetCode, login, response, subscribe_items};
use crate::codec::json::string_member;
use crate::codec::topics::TopicItem;
use crate::convert::parse_accept;
use crate::http::response::{HttpError, HttpResult, ok};
use crate::http::state::HttpState;
use crate::http::{event, not_found, require_method};
use crate::limits::PUBLISH_BYTES_MAX;
use crate::webhook::{BodyFormat, Target};

/// The body of `/eventmesh/publish`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Message {
    topic: String,
    biz_seq_no: Option<String>,
    unique_id: String,
    content: CompactJson,
    ttl: Option<IgnoredAny>,
}

/// The body of a subscribe or unsubscribe request.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Subscriber {
    #[serde(alias = "callbackUrl")]
    url: String,
    #[serde(alias = "groupName")]
    consumer_group: String,
    topics: Vec<String>,
    /// Subscription items or topic names. Only the `local` routes use it.
    topic: CompactJson,
    secret: Option<String>,
    accept: Option<String>,
}

/// Handles a request. `path` is relative to `/eventmesh/`.
pub(crate) async fn handle(state: &Arc<HttpState>, path: &[&str], request: Request) -> HttpResult {
    match path {
        ["publish" | "subscribe" | "unsubscribe"]
        | ["publish", _]
        | ["subscribe" | "unsubscribe", "local"]
        | ["topic", "create" | "delete"] => require_method(&request, &Method::POST)?,
        // EventMesh dispatches an unknown path by its request code. The Rust SDK sends its heartbeats this way.
        _ if request.method() == Method::POST && request.headers().contains_key("code") => {
            return Ok(codes::handle(state, request).await);
        }
        _ => return Err(not_found()),
    }
    let (head, body) = request.into_parts();
    let client = match login(state, &head.headers).await {
        Ok(client) => client,
        Err(failure) => return Ok(response(Err(failure))),
    };
    let budget = &state.context.budget;
    let body = framegate_adaptor_api::read_body(&head.headers, body, PUBLISH_BYTES_MAX, budget).await?;
    let parse = |value: serde_json::Result<Subscriber>| {
        value.map_err(|error| HttpError::bad_request(format!("invalid JSON: {error}")))
    };
    match path {
        ["publish"] => {
            for message in messages(&body)? {
                if message.ttl.is_some() {
                    state.warn_ignored("ttl", "/eventmesh/publish does not support it");
                }
                let topic = Name::topic(&message.topic)?;
                let event = event::read_embedded(&state.converter, &head.headers, message.event())?;
                state.publish(&client, &topic, vec![event]).await?;
            }
            Ok(ok(&json!({"status": "ok"})))
        }
        ["publish", topic] => {
            let published = async {
                let topic = Name::topic(topic)?;
                let event = event::read_any(&state.converter, &head.headers, &body)?;
                state.publish(&client, &topic, vec![event]).await
            };
            let result = published.await.map(|()| "success".to_owned());
            Ok(response(result.map_err(|error| Failure::from_http(error, RetCode::PublishFailed))))
        }
        ["topic", action] => {
            let member = |name| string_member(&body, name).ok().flatten();
            let result = async {
                let name = member("topic").or_else(|| member("name")).unwrap_or_default();
                let name = Name::topic(&name)?;
                let define = match *action {
                    "create" => Define::Topic(TopicSpec { name, age_ms_max: None, bytes_max: None }),
                    _ => Define::DeleteTopic(name),
                };
                client.call(BrokerRequest::Define(define)).await
            };
            let result = result.await.map(|_| "success".to_owned());
            Ok(response(result.map_err(|error| Failure::from_http(error.into(), RetCode::PublishFailed))))
        }
        [action, "local"] => {
            let subscriber = parse(serde_json::from_slice(&body))?;
            let target = subscriber.target();
            if *action == "subscribe" {
                if subscriber.secret.is_some() {
                    state.warn_ignored("secret", "only /eventmesh/subscribe signs its requests");
                }
                let items = subscriber.topic.get();
                return Ok(response(
                    subscribe_items(state, &client, &target, items, subscriber.accept.as_deref()).await,
                ));
            }
            let topics: Vec<String> = serde_json::from_str(subscriber.topic.get()).unwrap_or_default();
            state.webhooks.remove(&client, &target, Some(&topics)).await;
            Ok(response(Ok("success".to_owned())))
        }
        [action] => {
            let subscriber = parse(serde_json::from_slice(&body))?;
            let target = subscriber.target();
            if *action == "unsubscribe" {
                let topics = Some(subscriber.topics.as_slice()).filter(|topics| !topics.is_empty());
                let removed = state.webhooks.remove(&client, &target, topics).await;
                return Ok(ok(&json!({"status": "ok", "removed": removed})));
            }
            if subscriber.topics.is_empty() {
                return Err(HttpError::bad_request("missing topics"));
            }
            let accept = parse_accept(subscriber.accept.as_deref()).map_err(HttpError::bad_request)?;
            let format = BodyFormat::Event { secret: subscriber.secret };
            for topic in &subscriber.topics {
                let item = TopicItem::broadcast(Name::topic(topic)?);
                state.webhooks.subscribe(&client, &target, &item, &format, accept).await?;
            }
            Ok(ok(&json!({"status": "ok"})))
        }
        _ => Err(not_found()),
    }
}

/// Validates one message or an array of them, then yields them one at a time to bound memory.
fn messages(body: &[u8]) -> Result<impl Iterator<Item = Message>, HttpError> {
    let items: serde_json::Result<Vec<&RawValue>> = match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body),
        _ => serde_json::from_slice(body).map(|item| vec![item]),
    };
    let items = items.map_err(|error| HttpError::bad_request(format!("invalid JSON: {error}")))?;
    for item in &items {
        Message::deserialize(*item)
            .map_err(|error| HttpError::bad_request(format!("invalid message: {error}")))?;
    }
    Ok(items.into_iter().flat_map(Message::deserialize))
}

impl Message {
    /// Encodes the message as a structured CloudEvent.
    fn event(&self) -> String {
        let id = json!(self.biz_seq_no.clone().unwrap_or_else(|| uuid::Uuid::new_v4().to_string()));
        let source = json!(format!("legacy:{}", self.unique_id));
        // Most of these clients send JSON inside a string.
        let inner =
            serde_json::from_str::<String>(self.content.get()).map(|text| CompactJson::parse_or_quote(&text));
        let data = inner.as_ref().unwrap_or(&self.content).get();
        format!(
            r#"{{"specversion":"1.0","id":{id},"source":{source},"type":"eventmesh.message","datacontenttype":"application/json","data":{data}}}"#
        )
    }
}

impl Subscriber {
    fn target(&self) -> Target {
        Target { url: self.url.clone(), group: self.consumer_group.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_become_events() {
        let messages = |body: &[u8]| messages(body).map(Iterator::collect::<Vec<_>>);
        let parsed = |message: &Message| serde_json::from_str::<serde_json::Value>(&message.event()).unwrap();
        let batch =
            messages(br#"[{"topic":"t","bizSeqNo":"7","uniqueId":"u","content":"{\"a\":1}"},{"topic":"t"}]"#)
                .unwrap();
        let event = parsed(&batch[0]);
        assert_eq!(
            (&event["id"], &event["source"], &event["data"]),
            (&json!("7"), &json!("legacy:u"), &json!({"a": 1}))
        );
        assert_eq!(parsed(&batch[1])["id"].as_str().map(str::len), Some(36));
        assert_eq!(parsed(&messages(br#"{"topic":"t","content":"hi"}"#).unwrap()[0])["data"], "hi");
        assert!(messages(b"{").is_err() && messages(b"7").is_err());
    }
}
