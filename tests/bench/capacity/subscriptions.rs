//! A million subscriptions on 10,000 WebSockets, each to a topic of its own.

use std::io;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;
use tokio::sync::mpsc;

use super::socket::Socket;
use super::{CONNECTING_MAX, check_overview, time_monitoring};
use crate::options::Options;
use crate::servers::Server;

const SUBSCRIPTIONS_PER_SOCKET: u64 = 100;
const SUBSCRIPTIONS_MIN: u64 = 1_000_000;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

fn topic(socket: u64, subscription: u64) -> String {
    format!("room.{socket}.{subscription}")
}

/// `--subscribers` is the number of WebSockets.
pub(crate) async fn run(options: &Options) -> io::Result<()> {
    let sockets = options.subscribers.unwrap_or(if options.quick { 200 } else { 10_000 });
    let server = Server::framegate()?;
    let count = sockets * SUBSCRIPTIONS_PER_SOCKET;
    let empty_kib = server.tree().rss_kib();
    let started = Instant::now();
    let (sender, mut received) = mpsc::unbounded_channel();
    let subscribers = stream::iter(0..sockets).map(|number| subscribe(&server, number, sender.clone()));
    subscribers.buffer_unordered(CONNECTING_MAX).try_collect::<()>().await?;
    let subscribe_seconds = started.elapsed().as_secs_f64();
    check_overview(&server, "/totals/subscriptions", count)?;
    let rss_kib = server.tree().rss_kib();

    let mut publisher = Socket::connect(&server.http).await?;
    let started = Instant::now();
    let events = (0..sockets).map(|number| (topic(number, number % SUBSCRIPTIONS_PER_SOCKET), number));
    publisher.publish(events).await?;
    for _ in 0..sockets {
        tokio::time::timeout(DELIVERY_TIMEOUT, received.recv()).await?.transpose()?;
    }
    let deliver_seconds = started.elapsed().as_secs_f64();
    let monitoring = time_monitoring(&server)?;
    let figures = json!({
        "path": format!("{count} subscriptions on {sockets} WebSockets"),
        "subscribe_seconds": subscribe_seconds,
        "deliver_seconds": deliver_seconds,
        "rss_kib": rss_kib,
        "peak_rss_kib": server.tree().peak_kib(),
        "bytes_per_subscription": rss_kib.saturating_sub(empty_kib) * 1024 / count,
        "monitoring": monitoring,
        "subscriptions": count,
        "subscriptions_min": SUBSCRIPTIONS_MIN,
        "target_met": count >= SUBSCRIPTIONS_MIN,
    });
    println!("{figures}");
    Ok(())
}

/// Subscribes, and leaves a task that reports whether the socket's event arrives and then keeps it open.
async fn subscribe(
    server: &Server,
    number: u64,
    report: mpsc::UnboundedSender<io::Result<()>>,
) -> io::Result<()> {
    let mut socket = Socket::connect(&server.http).await?;
    let operation = |sub| format!(r#""op":"subscribe","sub":"{sub}","topic":"{}""#, topic(number, sub));
    socket.call(&Vec::from_iter((0..SUBSCRIPTIONS_PER_SOCKET).map(operation))).await?;
    tokio::spawn(async move {
        let _ = report.send(receive(&mut socket, number).await);
        while socket.next_text().await.is_ok() {}
    });
    Ok(())
}

async fn receive(socket: &mut Socket, number: u64) -> io::Result<()> {
    loop {
        let message: serde_json::Value = serde_json::from_str(&socket.next_text().await?)?;
        if message["op"] == "event" {
            let sub = (number % SUBSCRIPTIONS_PER_SOCKET).to_string();
            let id = number.to_string();
            let is_expected = message["sub"] == sub && message["event"]["id"] == id;
            return is_expected
                .then_some(())
                .ok_or_else(|| io::Error::other(format!("{number} got {message}")));
        }
    }
}
