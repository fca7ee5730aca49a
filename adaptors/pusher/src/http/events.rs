//! Publishes the events of the HTTP API. A request is atomic, and is answered once its events are stored.

use framegate_adaptor_api::WireRef;
use framegate_adaptor_api::broker::{Access, Publish};
use framegate_adaptor_api::internal::read_array;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::Caller;
use super::channels::Info;
use super::error::ApiError;
use crate::adaptor::Head;
use crate::channel::Channel;
use crate::limits::PUBLISHES_MAX;
use crate::message::unquote;

#[derive(Deserialize)]
struct Event<'a> {
    name: String,
    #[serde(borrow)]
    data: &'a RawValue,
    channel: Option<String>,
    #[serde(borrow)]
    channels: Option<&'a RawValue>,
    socket_id: Option<String>,
    info: Option<String>,
}

#[derive(Deserialize)]
struct Batch<'a> {
    #[serde(borrow)]
    batch: &'a RawValue,
}

/// A channel that an event goes to, and what the reply says about it.
struct Target {
    channel: Channel,
    info: Option<Info>,
}

impl Target {
    fn attributes(&self, caller: &Caller<'_>) -> Value {
        self.info.unwrap_or_default().attributes(&self.channel, caller.counts(&self.channel))
    }
}

pub(super) async fn trigger(caller: &Caller<'_>, body: &[u8]) -> Result<Value, ApiError> {
    let (targets, publishes) = prepare(caller, &[serde_json::from_slice::<Event<'_>>(body)?])?;
    caller.client.publish_all(publishes).await?;
    let mut reply = json!({});
    for target in targets.iter().filter(|target| target.info.is_some()) {
        reply["channels"][target.channel.name.as_str()] = target.attributes(caller);
    }
    Ok(reply)
}

pub(super) async fn trigger_batch(caller: &Caller<'_>, body: &[u8]) -> Result<Value, ApiError> {
    let events: Vec<Event<'_>> = read_list(serde_json::from_slice::<Batch<'_>>(body)?.batch)?;
    let (targets, publishes) = prepare(caller, &events)?;
    caller.client.publish_all(publishes).await?;
    let mut reply = json!({});
    if targets.iter().any(|target| target.info.is_some()) {
        reply["batch"] = targets.iter().map(|target| target.attributes(caller)).collect();
    }
    Ok(reply)
}

/// Parses a list of channels or events after counting them, because each takes many times the size of its text.
fn read_list<'a, T: Deserialize<'a>>(list: &'a RawValue) -> Result<Vec<T>, ApiError> {
    let (items, count) = read_array(list.get().as_bytes(), PUBLISHES_MAX)?;
    if count > PUBLISHES_MAX {
        return Err(too_many());
    }
    items.into_iter().map(|item| serde_json::from_str(item.get()).map_err(ApiError::from)).collect()
}

fn too_many() -> ApiError {
    ApiError::bad_request(format!("a request is limited to {PUBLISHES_MAX} channels or events"))
}

/// Validates and converts events. Returns a target and a publish for each distinct channel of each event.
fn prepare(caller: &Caller<'_>, events: &[Event<'_>]) -> Result<(Vec<Target>, Vec<Publish>), ApiError> {
    let mut targets = Vec::<Target>::new();
    let mut publishes = Vec::new();
    for event in events {
        let data = unquote(event.data);
        caller.app.check_data_size(&data).map_err(ApiError::too_large)?;
        let head =
            Head::new(&event.name, event.socket_id.as_deref().filter(|id| !id.is_empty()), None).encode();
        let mut inbound =
            caller.api.adaptor.decode(WireRef::new(&head, data.as_bytes())).map_err(ApiError::bad_request)?;
        if let Some(trace) = &caller.trace {
            inbound.frame = trace.apply(inbound.frame);
        }
        let info = event.info.as_deref().map(Info::parse).transpose()?;
        if info.is_some() && caller.client.broker.is_mirror() {
            // The server forwards a request that fails before it publishes.
            return Err(ApiError::bad_request("only the shard's owner can answer info"));
        }
        let channels: Option<Vec<String>> = event.channels.map(read_list).transpose()?;
        let names = channels.as_deref().unwrap_or(event.channel.as_slice());
        if names.is_empty() {
            return Err(ApiError::bad_request("an event needs channel or channels"));
        }
        let first = targets.len();
        if first + names.len() > PUBLISHES_MAX {
            return Err(too_many());
        }
        for name in names {
            let channel = caller.channel(name)?;
            if targets[first..].iter().any(|target| target.channel.name == channel.name) {
                continue;
            }
            if info.is_some() {
                caller.check(Access::Read, &channel)?;
            }
            publishes.push(inbound.clone().into_topic_publish(channel.topic.clone()));
            targets.push(Target { channel, info });
        }
    }
    Ok((targets, publishes))
}
