//! Usage: `client AMQP_URL SECONDS`. Publishes persistent messages with lapin for that long, with 1,000
//! confirms outstanding, while a second connection acknowledges each delivery. Prints the message count and
//! the seconds until the last delivery as JSON.

use std::collections::VecDeque;
use std::error::Error;
use std::time::{Duration, Instant};

use futures_lite::StreamExt;
use lapin::options::{BasicAckOptions, QueueDeclareOptions};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer, PublisherConfirm};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const QUEUE: &str = "bench-lapin";
const WINDOW: usize = 1000;
const PREFETCH: u16 = 1000;
/// A body starts with its sequence number. The byte at this offset is 1 in the last message.
const LAST_FLAG: usize = 8;

#[tokio::main]
async fn main() -> Result<()> {
    let [_, url, seconds] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: client AMQP_URL SECONDS".into());
    };
    let duration = Duration::try_from_secs_f64(seconds.parse()?)?;
    let publishing = Connection::connect(url, ConnectionProperties::default()).await?;
    let consuming = Connection::connect(url, ConnectionProperties::default()).await?;
    let publisher = publishing.create_channel().await?;
    let receiver = consuming.create_channel().await?;
    publisher.confirm_select(Default::default()).await?;
    receiver.queue_delete(QUEUE.into(), Default::default()).await?;
    let durable = QueueDeclareOptions { durable: true, ..Default::default() };
    receiver.queue_declare(QUEUE.into(), durable, Default::default()).await?;
    receiver.basic_qos(PREFETCH, Default::default()).await?;
    let consumer = receiver.basic_consume(QUEUE.into(), "".into(), Default::default(), Default::default());
    let consumer = consumer.await?;

    let started = Instant::now();
    let publisher = tokio::spawn(publish(publisher, started + duration));
    let consumer = tokio::spawn(consume(consumer));
    publisher.await??;
    let count = consumer.await??;
    println!(r#"{{"count":{count},"seconds":{}}}"#, started.elapsed().as_secs_f64());

    receiver.queue_delete(QUEUE.into(), Default::default()).await?;
    publishing.close(200, "done".into()).await?;
    Ok(consuming.close(200, "done".into()).await?)
}

async fn publish(channel: Channel, deadline: Instant) -> Result<()> {
    let mut pending = VecDeque::new();
    let mut body = [b'x'; 256];
    for number in 0_u64.. {
        if pending.len() == WINDOW
            && let Some(oldest) = pending.pop_front()
        {
            expect_ack(oldest).await?;
        }
        let is_last = Instant::now() >= deadline;
        body[..LAST_FLAG].copy_from_slice(&number.to_be_bytes());
        body[LAST_FLAG] = u8::from(is_last);
        let persistent = BasicProperties::default().with_delivery_mode(2);
        let publish = channel.basic_publish("".into(), QUEUE.into(), Default::default(), &body, persistent);
        pending.push_back(publish.await?);
        if is_last {
            break;
        }
    }
    for confirm in pending {
        expect_ack(confirm).await?;
    }
    Ok(())
}

async fn expect_ack(confirm: PublisherConfirm) -> Result<()> {
    if confirm.await?.is_ack() { Ok(()) } else { Err("the server rejected a message".into()) }
}

/// Returns the number of messages.
async fn consume(mut consumer: Consumer) -> Result<u64> {
    let mut count = 0_u64;
    loop {
        let delivery = consumer.next().await.ok_or("the consumer was cancelled")??;
        if !delivery.data.starts_with(&count.to_be_bytes()) {
            return Err(format!("message {count} is missing, duplicated or out of order").into());
        }
        delivery.ack(BasicAckOptions::default()).await?;
        count += 1;
        if delivery.data[LAST_FLAG] == 1 {
            return Ok(count);
        }
    }
}
