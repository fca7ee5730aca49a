//! Opens the source and the target of a route, and declares the queues that they lack.
//!
//! A missing queue is declared even if a topic of that name was created on first use. On a remote framegate,
//! that topic still takes the messages if the user may not declare the queue, or from the queue's deletion
//! until the relay reconnects.

use bytes::BytesMut;
use framegate_broker::routes::relay::{Dialer, Location, Relay, Source};
use framegate_broker::{Name, QueueType};

use super::connection::{Closed, Connection};
use crate::adaptor::X_REFUSE_STREAM;
use crate::arguments::QUEUE_TYPE;
use crate::codec::{Method, Short, Table, TableWriter};

const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
const PRECONDITION_FAILED: u16 = 406;

pub(super) fn declare(queue: &Name, passive: bool) -> Method<'_> {
    declare_with(queue, passive, Table::default())
}

fn declare_with<'a>(queue: &'a Name, passive: bool, arguments: Table<'a>) -> Method<'a> {
    Method::QueueDeclare {
        reserved_1: 0,
        queue: Short::text(queue),
        passive,
        durable: true,
        exclusive: false,
        auto_delete: false,
        nowait: false,
        arguments,
    }
}

/// Checks that a queue exists. Returns `false` if the user may not inspect it, which need not prevent its use.
async fn find_queue(connection: &mut Connection, queue: &Name) -> Result<bool, Closed> {
    // Without this argument, which RabbitMQ ignores, framegate also reports an implicit topic as a queue.
    let mut encoded = BytesMut::new();
    let mut table = TableWriter::begin(&mut encoded);
    table.flag(X_REFUSE_STREAM, true);
    table.end();
    let arguments = Table::parse(encoded.get(4..).unwrap_or_default()).unwrap_or_default();
    match connection.call(declare_with(queue, true, arguments)).await {
        Err(Closed { code: ACCESS_REFUSED, .. }) => connection.open_channel().await.map(|()| false),
        result => result.map(|()| true),
    }
}

/// Like [`find_queue`], but declares a missing queue as durable, with the vhost's default type unless `is_classic`.
async fn ensure_queue(connection: &mut Connection, queue: &Name, is_classic: bool) -> Result<bool, Closed> {
    match find_queue(connection, queue).await {
        Err(Closed { code: NOT_FOUND, .. }) => {
            connection.open_channel().await?;
            let mut encoded = BytesMut::new();
            let mut table = TableWriter::begin(&mut encoded);
            if is_classic {
                table.text(QUEUE_TYPE, QueueType::Classic.as_str().as_bytes());
            }
            table.end();
            let arguments = Table::parse(encoded.get(4..).unwrap_or_default()).unwrap_or_default();
            match connection.call(declare_with(queue, false, arguments)).await {
                // The name may be that of a declared stream. A limit on queues has the same code.
                Err(refusal)
                    if refusal.code == ACCESS_REFUSED
                        || (refusal.code == PRECONDITION_FAILED
                            && refusal.reason.contains("inequivalent arg")) =>
                {
                    connection.open_channel().await?;
                    connection.call(declare(queue, true)).await.map(|()| true).map_err(|_| refusal)
                }
                result => result.map(|()| true),
            }
        }
        result => result,
    }
}

/// Declares and binds the queue, without consuming. Also returns whether the queue may be inspected.
pub(super) async fn open_source(relay: &Relay) -> Result<(Connection, bool), Closed> {
    let Source { location, queue, binding, is_draining } = &relay.source;
    let mut connection = Connection::open(location, &relay.dialer, &relay.name).await?;
    let may_inspect = if relay.until_empty && binding.is_none() {
        // A misspelt queue must not pass for an empty one.
        connection.call(declare(queue, true)).await.map(|()| true)?
    } else {
        // The relay's own queue is classic, because RabbitMQ cannot delete other types only if they are empty.
        ensure_queue(&mut connection, queue, binding.is_some()).await?
    };
    if let Some(method) = if *is_draining { unbind(&relay.source) } else { bind(&relay.source) } {
        connection.call(method).await?;
    }
    Ok((connection, may_inspect))
}

pub(super) fn bind(source: &Source) -> Option<Method<'_>> {
    let (exchange, key) = source.binding.as_ref()?;
    let queue = Short::text(&source.queue);
    let exchange = Short::text(exchange);
    let routing_key = Short::text(key);
    let arguments = Table::default();
    Some(Method::QueueBind { reserved_1: 0, queue, exchange, routing_key, nowait: false, arguments })
}

fn unbind(source: &Source) -> Option<Method<'_>> {
    let (exchange, key) = source.binding.as_ref()?;
    let queue = Short::text(&source.queue);
    let exchange = Short::text(exchange);
    let routing_key = Short::text(key);
    Some(Method::QueueUnbind { reserved_1: 0, queue, exchange, routing_key, arguments: Table::default() })
}

/// Returns the tag of the consumer with this prefetch.
pub(super) fn consumer_tag(prefetch: u16) -> Short<'static> {
    Short::text(if prefetch == 1 { "route.single" } else { "route" })
}

/// Starts a consumer, without waiting for the replies.
pub(super) fn consume(connection: &mut Connection, queue: &Name, prefetch: u16) {
    // A stream does not remember what was acknowledged, so a new connection would skip messages. RabbitMQ
    // refuses a priority for streams only, and 0 is the default.
    consume_with(connection, queue, prefetch, |arguments| {
        arguments.int("x-priority", 0);
        arguments.flag(X_REFUSE_STREAM, true);
    });
}

pub(super) fn consume_with(
    connection: &mut Connection,
    queue: &Name,
    prefetch: u16,
    write_arguments: fn(&mut TableWriter<'_>),
) {
    connection.send(&Method::BasicQos { prefetch_size: 0, prefetch_count: prefetch, global: false });
    let mut encoded = BytesMut::new();
    let mut table = TableWriter::begin(&mut encoded);
    write_arguments(&mut table);
    table.end();
    let arguments = Table::parse(encoded.get(4..).unwrap_or_default()).unwrap_or_default();
    connection.send(&Method::BasicConsume {
        reserved_1: 0,
        queue: Short::text(queue),
        consumer_tag: consumer_tag(prefetch),
        no_local: false,
        no_ack: false,
        exclusive: false,
        nowait: false,
        arguments,
    });
}

/// Returns whether [`consume`] was refused because its queue is a stream.
pub(super) fn is_stream_refusal(closed: &Closed) -> bool {
    closed.code == PRECONDITION_FAILED && closed.reason.contains("invalid arg")
}

/// Explains why the connection to the source has ended.
pub(super) fn source_error(closed: Closed, queue: &Name) -> String {
    if is_stream_refusal(&closed) {
        return format!(
            "'{queue}' is a stream, in which a route cannot keep its position ({})",
            closed.reason
        );
    }
    closed.reason
}

/// Fails if a vhost of this server has a queue with the name of `stream`.
pub(super) async fn refuse_queue(connection: &mut Connection, stream: &Name) -> Result<(), Closed> {
    match find_queue(connection, stream).await {
        Err(Closed { code: NOT_FOUND, .. }) => connection.open_channel().await,
        Err(closed) => Err(closed),
        Ok(_) => Err(format!("'{stream}' is a queue, but a stream can be copied only into a stream").into()),
    }
}

/// Opens a channel with publisher confirms. Also returns whether the target is a queue that may be inspected.
pub(super) async fn open_target(relay: &Relay) -> Result<(Connection, bool), Closed> {
    let target = &relay.target;
    let mut connection = Connection::open(&target.location, &relay.dialer, &relay.name).await?;
    let may_inspect = match target.key.as_ref().filter(|_| target.exchange.is_empty()) {
        Some(queue) if super::stream::target_of(relay).is_some() => {
            connection.call(declare(queue, true)).await.map(|()| true)?
        }
        Some(queue) if target.is_predeclared => find_queue(&mut connection, queue).await?,
        Some(queue) => ensure_queue(&mut connection, queue, false).await?,
        None => false,
    };
    connection.call(Method::ConfirmSelect { nowait: false }).await?;
    Ok((connection, may_inspect))
}

/// Unbinds the queue of a deleted route, and deletes it if it is empty or `force` is set.
pub(super) async fn release(source: Source, dialer: Dialer, force: bool) -> Result<(), String> {
    let release = async {
        let is_local = matches!(source.location, Location::Vhost(_));
        let mut connection = match Connection::open(&source.location, &dialer, "cleanup").await {
            // The queue was deleted with its vhost.
            Err(closed) if is_local && closed.reason.ends_with(" not found") => return Ok(()),
            result => result?,
        };
        if let Some(unbind) = unbind(&source) {
            connection.call(unbind).await?;
        }
        let queue = Short::text(&source.queue);
        // `if_empty` overlooks the messages that are leased to a consumer whose connection has silently failed.
        let delete =
            Method::QueueDelete { reserved_1: 0, queue, if_unused: !force, if_empty: !force, nowait: false };
        if let Err(refusal) = connection.call(delete).await {
            connection.abandon();
            return Err(refusal);
        }
        connection.close().await;
        Ok(())
    };
    release.await.map_err(|closed: Closed| closed.reason)
}
