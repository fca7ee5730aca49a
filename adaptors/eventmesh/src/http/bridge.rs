//! The routes under `/eventmesh/`: what older clients ask for by path. Those that have a twin in the first protocol answer as it does,
//! with `retCode` (reference `eventmesh.md` 4.8).

use std::sync::Arc;

use axum::extract::Request;
use axum::http::Method;
use framegate_adaptor_api::CompactJson;
use framegate_broker::{Define, Name, Request as Ask, TopicSpec};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::answer::{Answer, Refusal, ok};
use super::hooks::{Shape, Target};
use super::surface::Surface;
use super::v1::{Failure, Ret, login, response, subscribe_items};
use super::{event, expect, no_route};
use crate::limits::PUBLISH_BYTES_MAX;
use crate::text::string_member;
use crate::topics::Mode;

/// A message as this bridge takes it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Message {
    topic: String,
    biz_seq_no: Option<String>,
    unique_id: String,
    content: CompactJson,
}

/// A subscriber.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Subscriber {
    #[serde(alias = "callbackUrl")]
    url: String,
    #[serde(alias = "groupName")]
    consumer_group: String,
    topics: Vec<String>,
    /// Items or names, of the routes that end with `local`.
    topic: CompactJson,
    secret: Option<String>,
}

/// Answers a request; `path` is what follows `/eventmesh/`.
///
/// # Errors
/// The refusal of a route that has no `retCode`.
pub(crate) async fn answer(surface: &Arc<Surface>, path: &[&str], request: Request) -> Answer {
    match path {
        ["publish" | "subscribe" | "unsubscribe"]
        | ["publish", _]
        | ["subscribe" | "unsubscribe", "local"]
        | ["topic", "create" | "delete"] => expect(&request, &Method::POST)?,
        _ => return Err(no_route()),
    }
    let (head, body) = request.into_parts();
    let client = match login(surface, &head.headers).await {
        Ok(client) => client,
        Err(failure) => return Ok(response(Err(failure))),
    };
    let budget = &surface.context.budget;
    let body = framegate_adaptor_api::read_body(&head.headers, body, PUBLISH_BYTES_MAX, budget).await?;
    let parse = |value: serde_json::Result<Subscriber>| {
        value.map_err(|error| Refusal::bad(format!("invalid JSON: {error}")))
    };
    match path {
        ["publish"] => {
            for message in messages(&body)? {
                let topic = Name::topic(&message.topic)?;
                let event = message.event().into();
                let event = event::read(&surface.writer.adaptors, &Default::default(), &event)?;
                surface.publish(&client, &topic, vec![event]).await?;
            }
            Ok(ok(&json!({"status": "ok"})))
        }
        ["publish", topic] => {
            let published = async {
                let topic = Name::topic(topic)?;
                let event = event::read_any(&surface.writer.adaptors, &head.headers, &body)?;
                surface.publish(&client, &topic, vec![event]).await
            };
            let done = published.await.map(|()| "success".to_owned());
            Ok(response(done.map_err(|refusal| Failure::of(refusal, Ret::PublishFailed))))
        }
        ["topic", action] => {
            let member = |name| string_member(&body, name).ok().flatten();
            let done = async {
                let name = member("topic").or_else(|| member("name")).unwrap_or_default();
                let name = Name::topic(&name)?;
                let define = match *action {
                    "create" => Define::Topic(TopicSpec { name, age_ms_max: None, bytes_max: None }),
                    _ => Define::DeleteTopic(name),
                };
                client.call(Ask::Define(define)).await
            };
            let done = done.await.map(|_| "success".to_owned());
            Ok(response(done.map_err(|error| Failure::of(error.into(), Ret::PublishFailed))))
        }
        [action, "local"] => {
            let subscriber = parse(serde_json::from_slice(&body))?;
            let target = subscriber.target();
            if *action == "subscribe" {
                let items = subscriber.topic.get();
                return Ok(response(subscribe_items(surface, &client, &target, items).await));
            }
            let topics: Vec<String> = serde_json::from_str(subscriber.topic.get()).unwrap_or_default();
            surface.hooks.remove(&client, &target, Some(&topics)).await;
            Ok(response(Ok("success".to_owned())))
        }
        [action] => {
            let subscriber = parse(serde_json::from_slice(&body))?;
            let target = subscriber.target();
            if *action == "unsubscribe" {
                let topics = Some(subscriber.topics.as_slice()).filter(|topics| !topics.is_empty());
                let removed = surface.hooks.remove(&client, &target, topics).await;
                return Ok(ok(&json!({"status": "ok", "removed": removed})));
            }
            if subscriber.topics.is_empty() {
                return Err(Refusal::bad("missing topics"));
            }
            let shape = Shape::Event { secret: subscriber.secret };
            for topic in &subscriber.topics {
                let wanted = (topic.as_str(), Mode::Broadcasting, false);
                surface.hooks.subscribe(&client, &target, wanted, &shape).await?;
            }
            Ok(ok(&json!({"status": "ok"})))
        }
        _ => Err(no_route()),
    }
}

/// Validates one message or an array of them, then yields them one at a time to bound memory.
fn messages(body: &[u8]) -> Result<impl Iterator<Item = Message>, Refusal> {
    let items: serde_json::Result<Vec<&RawValue>> = match body.trim_ascii_start().first() {
        Some(b'[') => serde_json::from_slice(body),
        _ => serde_json::from_slice(body).map(|item| vec![item]),
    };
    let items = items.map_err(|error| Refusal::bad(format!("invalid JSON: {error}")))?;
    for item in &items {
        Message::deserialize(*item).map_err(|error| Refusal::bad(format!("invalid message: {error}")))?;
    }
    Ok(items.into_iter().flat_map(Message::deserialize))
}

impl Message {
    /// As a CloudEvent in JSON.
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
        let all =
            messages(br#"[{"topic":"t","bizSeqNo":"7","uniqueId":"u","content":"{\"a\":1}"},{"topic":"t"}]"#)
                .unwrap();
        let event = parsed(&all[0]);
        assert_eq!(
            (&event["id"], &event["source"], &event["data"]),
            (&json!("7"), &json!("legacy:u"), &json!({"a": 1}))
        );
        assert_eq!(parsed(&all[1])["id"].as_str().map(str::len), Some(36));
        assert_eq!(parsed(&messages(br#"{"topic":"t","content":"hi"}"#).unwrap()[0])["data"], "hi");
        assert!(messages(b"{").is_err() && messages(b"7").is_err());
    }
}
