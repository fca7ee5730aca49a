//! Tests the upgraded socket against a tungstenite client, over pipes that accept only part of each write.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::extract::ws;
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use tokio::io::{AsyncReadExt as _, BufWriter, DuplexStream};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tungstenite::Message;
use tungstenite::protocol::Role;

use super::fake_broker::{FakeBroker, delivery};
use super::fake_session::FakeSession;
use super::{context, register};
use crate::driver::connection::Connection;
use crate::driver::drive;
use crate::driver::limits::{UNAUTHENTICATED_BYTES_MAX, WEBSOCKET_WRITE_BYTES};
use crate::driver::outgoing::DirectWrite as _;
use crate::driver::port::BrokerPort;
use crate::driver::upgraded::UpgradedSocket;
use crate::driver::upgrading::Upgrading;
use crate::driver::websocket::WebSocketTransport;
use crate::session::MessageFormat;

type Server = UpgradedSocket<BufWriter<DuplexStream>>;
type Client = WebSocketStream<DuplexStream>;

/// Like TLS, the server's stream holds up to `held_bytes` of output until it is flushed.
async fn connect(pipe_bytes: usize, held_bytes: usize, is_trusted: bool) -> (Server, Client) {
    let (client, server) = tokio::io::duplex(pipe_bytes);
    let server = BufWriter::with_capacity(held_bytes, server);
    let server = UpgradedSocket::new(
        server,
        1 << 20,
        Arc::new(AtomicBool::new(is_trusted)),
        &crate::session::UnfinishedBudget::default(),
    )
    .await;
    (server, WebSocketStream::from_raw_socket(client, Role::Client, None).await)
}

async fn receive(client: &mut Client, count: usize) -> Vec<Message> {
    client.take(count).map(Result::unwrap).collect().await
}

#[tokio::test]
async fn partial_writes_keep_frames_whole_and_in_order() {
    // The sizes cover the three length encodings.
    let data = [0, 125, 126, 65_535, 65_536].map(|len| {
        [Message::text("x".repeat(len)), Message::Ping("p".into()), Message::binary(vec![7; len])]
    });
    let messages = data.concat();
    for held_bytes in [0, 4096] {
        let (mut server, mut client) = connect(61, held_bytes, true).await;
        let send = async {
            for message in &messages {
                server.feed(message.clone()).await.unwrap();
            }
            server.flush().await.unwrap();
        };
        let ((), received) = tokio::join!(send, receive(&mut client, messages.len()));
        assert_eq!(received, messages);
        assert_eq!(server.buffer_capacity(), 0);
    }
}

#[tokio::test]
async fn appended_payloads_become_frames_until_the_buffer_is_full() {
    let (mut server, mut client) = connect(61, 0, true).await;
    for len in [0, 125, 126, 65_535, 65_536] {
        let text = "x".repeat(len);
        let segments = [&text[..len / 2], &text[len / 2..]].map(|half| half.to_owned().into());
        for (format, expected) in [
            (MessageFormat::Text, Message::text(&text)),
            (MessageFormat::Binary, Message::binary(text.clone())),
        ] {
            assert!(server.try_append(&segments, format, None));
            let has_room = server.try_append(&segments, format, None);
            assert_eq!(has_room, len <= 126);
            let expected = vec![expected; 1 + usize::from(has_room)];
            let (flushed, received) = tokio::join!(server.flush(), receive(&mut client, expected.len()));
            flushed.unwrap();
            assert_eq!(received, expected);
            assert_eq!(server.buffer_capacity(), 0);
        }
    }
    server.feed(Message::Close(None)).await.unwrap();
    assert!(!server.try_append(&[], MessageFormat::Text, None));
}

#[tokio::test]
async fn pong_neither_splits_a_data_frame_nor_is_split_by_one() {
    let payload = "p".repeat(100);
    // The pipe fills up within the pong for the first size, and within the data frame for the second.
    for len in [100, 1000] {
        let (mut server, mut client) = connect(128, 0, true).await;
        let first = Message::text("x".repeat(len));
        server.feed(first.clone()).await.unwrap();
        client.send(Message::Ping(payload.clone().into())).await.unwrap();
        assert!(matches!(server.next().await, Some(Ok(ws::Message::Ping(_)))));
        assert!(server.next().now_or_never().is_none(), "this poll starts to write the pong");
        let (sent, received) = tokio::join!(server.send(Message::text("next")), receive(&mut client, 3));
        sent.unwrap();
        assert_eq!(received, [first, Message::Pong(payload.clone().into()), Message::text("next")]);
    }
}

#[tokio::test]
async fn output_for_a_peer_that_does_not_read_is_limited() {
    let (mut server, _client) = connect(64, 0, true).await;
    let message = Message::binary(vec![0; 1024]);
    let accepted = (0..1000).take_while(|_| server.feed(message.clone()).now_or_never().is_some()).count();
    assert_eq!(accepted, WEBSOCKET_WRITE_BYTES / 1024);
}

#[tokio::test]
async fn close_frame_follows_buffered_data_and_ends_the_output() {
    let (mut server, mut client) = connect(16, 0, true).await;
    let last = Message::text("x".repeat(100));
    server.feed(last.clone()).await.unwrap();
    let (sent, received) = tokio::join!(server.send(Message::Close(None)), receive(&mut client, 2));
    sent.unwrap();
    assert_eq!(received, [last, Message::Close(None)]);
    assert!(server.send(Message::text("late")).await.is_err());
}

#[tokio::test]
async fn close_frame_of_the_peer_is_answered_and_ends_the_output() {
    let (mut server, mut client) = connect(1024, 0, true).await;
    server.feed(Message::text("last")).await.unwrap();
    client.send(Message::Close(None)).await.unwrap();
    assert!(matches!(server.next().await, Some(Ok(ws::Message::Close(_)))));
    assert!(server.feed(Message::text("late")).await.is_err());
    assert!(server.next().await.is_none());
    assert_eq!(receive(&mut client, 2).await, [Message::text("last"), Message::Close(None)]);
}

#[tokio::test]
async fn input_buffer_is_freed_once_its_messages_are_read() {
    let (mut server, mut client) = connect(1 << 20, 0, true).await;
    let texts = [1, 600, 40_000, 2].map(|len| "y".repeat(len));
    for text in &texts {
        client.send(Message::text(text)).await.unwrap();
    }
    for text in texts {
        assert_eq!(server.next().await.unwrap().unwrap(), ws::Message::text(text));
    }
    assert_eq!(server.buffer_capacity(), 0);
}

#[tokio::test]
async fn input_before_login_is_limited() {
    // The header and mask of these frames take 8 bytes.
    for (len, fits) in [(UNAUTHENTICATED_BYTES_MAX - 8, true), (UNAUTHENTICATED_BYTES_MAX - 7, false)] {
        let (mut server, mut client) = connect(1 << 20, 0, false).await;
        client.send(Message::binary(vec![0; len])).await.unwrap();
        assert_eq!(server.next().await.unwrap().is_ok(), fits, "{len}");
    }
}

#[tokio::test]
async fn messages_after_a_ping_are_read_although_the_pong_cannot_be_written() {
    for (held_bytes, has_output) in [(0, false), (0, true), (4096, false), (4096, true)] {
        let (mut server, mut client) = connect(1024, held_bytes, true).await;
        client.send(Message::Ping("p".into())).await.unwrap();
        client.send(Message::text("publish")).await.unwrap();
        drop(client);
        if has_output {
            server.feed(Message::text("event")).await.unwrap();
        }
        assert!(matches!(server.next().await, Some(Ok(ws::Message::Ping(_)))));
        assert!(matches!(server.next().await, Some(Ok(ws::Message::Text(_)))));
        assert!(server.send(Message::text("reply")).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn reader_of_one_large_message_is_closed_only_when_it_stops() {
    let (server, mut client) = connect(64, 0, true).await;
    let broker = FakeBroker::default();
    let context = context(&crate::session::UnfinishedBudget::default());
    let (_stop, stopped) = watch::channel(false);
    let connection = Connection::new(
        Box::<FakeSession>::default(),
        WebSocketTransport::<_, Message>::new(server, MessageFormat::Text),
        broker.clone(),
        &context,
        stopped,
        Arc::default(),
        register(&context),
    );
    let task = tokio::spawn(async move { drive(Box::new(connection), &Default::default()).await });
    client.send(Message::text("echo up\n")).await.unwrap();
    assert_eq!(receive(&mut client, 1).await, [Message::text("up\n")]);
    // Two pings remain unanswered, as they do behind a backlog.
    tokio::time::sleep(Duration::from_secs(45)).await;
    broker.emit(vec![delivery(&"x".repeat(5000))]);
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(20)).await;
        client.get_mut().read_exact(&mut [0; 64]).await.unwrap();
    }
    let last_read = Instant::now();
    task.await.unwrap();
    assert_eq!(last_read.elapsed().as_secs(), 30);
}

/// The allocator's next size class would add 512 bytes to every idle WebSocket.
#[test]
fn a_connection_fits_in_two_kib() {
    type Transport = WebSocketTransport<UpgradedSocket<Upgrading>, ws::Message>;
    let bytes = size_of::<Connection<BrokerPort, Transport>>();
    assert!(bytes <= 2048, "{bytes} bytes");
}
