//! Copies a stream of a remote broker into a stream of this server, for a relay with `until_empty`.
//!
//! A stream does not remember what was acknowledged. Each copy therefore has its offset in the source as a header, and
//! every attempt first reads the target to find the last one. An interrupted or repeated copy adds no duplicates, but
//! reads both streams from their start.

use std::future::poll_fn;
use std::time::Duration;

use bytes::BytesMut;
use framegate_broker::Name;
use framegate_broker::routes::relay::{ForwardError, Location, Relay};
use futures_util::future::{Either, select};
use tokio::time::{sleep, timeout};

use super::connection::{BODY_BYTES_MAX, Closed, Connection, Input};
use super::end::{CONNECT_TIMEOUT, RETRY_DELAY_MAX};
use super::endpoints::{consume_with, declare, open_target, refuse_queue};
use super::original::{adapt, repair_name};
use super::window::Message;
use crate::codec::{Method, Properties, Short, Table, TableWriter, Value};

const OFFSET: &str = "x-stream-offset";
const ORIGINAL_OFFSET: &str = "x-original-stream-offset";
/// AMQP does not mark the end of a stream, so a reader asks for the stream's length after a pause of this duration.
const PAUSE: Duration = Duration::from_millis(500);
/// A reader that has fewer messages than that length ends after this many pauses, because RabbitMQ also counts
/// entries that it never delivers.
const PAUSES_MAX: u32 = 20;

/// Returns the stream into which the relay copies if its source turns out to be a stream.
pub(super) fn target_of(relay: &Relay) -> Option<&Name> {
    let Relay { source, target, .. } = relay;
    let is_inbound =
        matches!((&source.location, &target.location), (Location::Remote(_), Location::Vhost(_)));
    target.key.as_ref().filter(|_| is_inbound && relay.until_empty && target.is_predeclared)
}

/// Runs until the route is stopped, or returns `true` once the stream is copied.
pub(super) async fn run(relay: &Relay, target: &Name) -> bool {
    let mut stopping = relay.stopping.clone();
    let stopped = Box::pin(async move { drop(stopping.wait_for(|stop| *stop).await) });
    let copied = Box::pin(async move {
        while let Err(error) = Box::pin(copy(relay, target)).await {
            relay.progress.send_modify(|progress| progress.error = Some(error));
            sleep(RETRY_DELAY_MAX).await;
        }
        relay.progress.send_modify(|progress| (progress.error, progress.pending) = (None, 0));
    });
    matches!(select(copied, stopped).await, Either::Left(_))
}

async fn copy(relay: &Relay, stream: &Name) -> Result<(), ForwardError> {
    let in_source = |closed: Closed| ForwardError::Source(closed.reason);
    let in_target = |closed: Closed| ForwardError::Target(closed.reason);
    let last_copied = last_copied_offset(relay, stream).await.map_err(in_target)?;
    let connection = connect(relay, &relay.source.location).await.map_err(in_source)?;
    let mut source = Reader::start(connection, &relay.source.queue, relay.prefetch);
    let mut writer = Writer::default();
    while let Some(mut messages) = source.read().await.map_err(in_source)? {
        messages.retain(|message| offset(message, OFFSET) > last_copied);
        if !messages.is_empty() {
            writer.write(relay, &messages).await.map_err(in_target)?;
            relay.progress.send_modify(|progress| {
                progress.forwarded += messages.len() as u64;
                progress.error = None;
            });
        }
    }
    writer.connection.into_iter().chain([source.connection]).for_each(Connection::abandon);
    Ok(())
}

async fn connect(relay: &Relay, location: &Location) -> Result<Connection, Closed> {
    let opened =
        timeout(CONNECT_TIMEOUT, Box::pin(Connection::open(location, &relay.dialer, &relay.name))).await;
    opened.unwrap_or_else(|_| Err("the broker did not answer in time".to_owned().into()))
}

async fn last_copied_offset(relay: &Relay, stream: &Name) -> Result<Option<i64>, Closed> {
    let mut connection = connect(relay, &relay.target.location).await?;
    // Reading a queue would remove its messages.
    refuse_queue(&mut connection, stream).await?;
    let mut reader = Reader::start(connection, stream, relay.prefetch);
    let mut last = None;
    while let Some(messages) = reader.read().await? {
        last = messages.iter().filter_map(|message| offset(message, ORIGINAL_OFFSET)).chain(last).max();
    }
    reader.connection.abandon();
    Ok(last)
}

fn offset(message: &Message, header: &str) -> Option<i64> {
    match Properties::parse(&message.properties).ok()?.headers?.get(header)? {
        Value::Int(offset, _) => Some(offset),
        _ => None,
    }
}

/// Renames the header [`OFFSET`], which the target would replace with its own.
fn keep_offset(encoded: &[u8]) -> Option<BytesMut> {
    let properties = Properties::parse(encoded).ok()?;
    let mut table = BytesMut::new();
    let mut writer = TableWriter::begin(&mut table);
    for entry in properties.headers?.iter() {
        if entry.key == OFFSET.as_bytes() {
            writer.copy_as(ORIGINAL_OFFSET, &entry);
        } else if entry.key != ORIGINAL_OFFSET.as_bytes() {
            writer.copy(&entry);
        }
    }
    writer.end();
    let headers = Table::parse(table.get(4..)?).ok();
    let mut out = BytesMut::new();
    Properties { headers, ..properties }.put(&mut out);
    Some(out)
}

/// Reads or writes once. Returns `false` if nothing happened for a [`PAUSE`].
async fn transfer(connection: &mut Connection) -> Result<bool, Closed> {
    let result = timeout(PAUSE, poll_fn(|cx| connection.poll_io(cx, true))).await;
    let has_progressed = result.ok().transpose()?.is_some();
    connection.keep_alive()?;
    Ok(has_progressed)
}

/// Reads a stream from its first message to its end.
struct Reader {
    connection: Connection,
    stream: Name,
    /// The delivery that is being read, and the size of its body once its header has arrived.
    partial: Option<(Message, Option<u64>)>,
    received: u64,
}

impl Reader {
    fn start(mut connection: Connection, stream: &Name, prefetch: u16) -> Self {
        consume_with(&mut connection, stream, prefetch, |arguments| arguments.text(OFFSET, b"first"));
        Self { connection, stream: stream.clone(), partial: None, received: 0 }
    }

    /// Returns the next messages, or `None` at the end.
    async fn read(&mut self) -> Result<Option<Vec<Message>>, Closed> {
        let mut messages = Vec::new();
        let mut pauses = 0;
        let mut is_asking = false;
        loop {
            if !transfer(&mut self.connection).await? && !is_asking {
                self.connection.send(&declare(&self.stream, true));
                pauses += 1;
                is_asking = true;
            }
            let length = self.parse(&mut messages)?;
            if let Some(last) = messages.last() {
                self.connection.send(&Method::BasicAck { delivery_tag: last.tag, multiple: true });
                return Ok(Some(messages));
            }
            if let Some(length) = length
                && std::mem::take(&mut is_asking)
                && self.partial.is_none()
                && (self.received >= length || pauses >= PAUSES_MAX)
            {
                return Ok(None);
            }
        }
    }

    /// Collects the messages that have arrived. Returns the stream's length if the broker has reported it.
    fn parse(&mut self, messages: &mut Vec<Message>) -> Result<Option<u64>, Closed> {
        let mut length = None;
        while let Some(input) = self.connection.next()? {
            match (input, &mut self.partial) {
                (
                    Input::Method(Method::BasicDeliver { delivery_tag: tag, exchange, routing_key, .. }),
                    None,
                ) => {
                    let exchange = exchange.0.to_vec();
                    let key = routing_key.0.to_vec();
                    self.partial = Some((Message { tag, exchange, key, ..Message::default() }, None));
                }
                (Input::Header(header), Some((message, size @ None)))
                    if header.body_bytes <= BODY_BYTES_MAX =>
                {
                    message.properties = header.properties.to_vec();
                    *size = Some(header.body_bytes);
                }
                (Input::Body(bytes), Some((message, Some(size))))
                    if (message.body.len() + bytes.len()) as u64 <= *size =>
                {
                    message.body.extend_from_slice(bytes);
                }
                (Input::Method(Method::QueueDeclareOk { message_count, .. }), None) => {
                    length = Some(u64::from(message_count));
                }
                (Input::Method(Method::BasicQosOk {} | Method::BasicConsumeOk { .. }), None) => {}
                _ => return Err("the broker sent an unexpected frame".to_owned().into()),
            }
            let is_complete =
                |(message, size): &mut (Message, Option<u64>)| *size == Some(message.body.len() as u64);
            if let Some((message, _)) = self.partial.take_if(is_complete) {
                if offset(&message, OFFSET).is_none() {
                    return Err(format!("a message of '{}' has no {OFFSET}", self.stream).into());
                }
                self.received += 1;
                messages.push(message);
            }
        }
        Ok(length)
    }
}

/// Appends to the target. It connects on first use, because an idle connection would miss its heartbeats.
#[derive(Default)]
struct Writer {
    connection: Option<Connection>,
    published: u64,
}

impl Writer {
    /// Publishes the messages, and waits for their confirms.
    async fn write(&mut self, relay: &Relay, messages: &[Message]) -> Result<(), Closed> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Box::pin(open_target(relay)).await?.0,
        };
        let connection = self.connection.insert(connection);
        for message in messages {
            let properties =
                keep_offset(&message.properties).ok_or_else(|| "invalid properties".to_owned())?;
            let exchange = repair_name(&message.exchange);
            let key = repair_name(&message.key);
            let adapted = adapt(&properties, None, key.is_some().then_some(&message.key[..]), None);
            // With `immediate`, this server puts the message into the declared stream, and keeps its address.
            connection.send(&Method::BasicPublish {
                reserved_1: 0,
                exchange: Short(exchange.as_deref().unwrap_or(&message.exchange)),
                routing_key: Short(key.as_deref().unwrap_or(&message.key)),
                mandatory: true,
                immediate: true,
            });
            connection.send_content(&adapted.unwrap_or(properties), &message.body);
        }
        self.published += messages.len() as u64;
        loop {
            transfer(connection).await?;
            while let Some(input) = connection.next()? {
                match input {
                    Input::Method(Method::BasicAck { delivery_tag, .. }) if delivery_tag < self.published => {
                    }
                    Input::Method(Method::BasicAck { .. }) => return Ok(()),
                    _ => return Err("the broker refused a message".to_owned().into()),
                }
            }
            if let Some(reason) = connection.blocker() {
                let error = ForwardError::Target(format!("the broker blocks publishers: {reason}"));
                relay.progress.send_modify(|progress| progress.error = Some(error));
            }
        }
    }
}
