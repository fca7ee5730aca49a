//! Serves `GET /events/stream` as a WebSocket. Each event is one text message. Clients send:
//!
//! ```text
//! {"type":"ack","deliveryId":..}
//! {"type":"nack","deliveryId":..}
//! {"type":"subscribe","topic":..,"mode":..}
//! {"type":"unsubscribe","topic":..}
//! {"type":"ping"}
//! ```

use std::sync::Arc;

use axum::extract::ws::{CloseFrame, Message};
use bytes::Bytes;
use framegate_adaptor_api::connections::Tracked;
use framegate_adaptor_api::internal::ServerSocket;
use framegate_adaptor_api::{Client, close_code};
use framegate_broker::Outcome;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::http::shutdown;
use crate::http::state::HttpState;
use crate::limits::{KEEP_ALIVE, WS_IDLE_TIMEOUT, WS_WRITE_TIMEOUT};
use crate::subscriptions::stream::Stream;
use crate::subscriptions::subscription::{ClientKey, SubscribeRequest};

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum ClientCommand {
    Ack {
        #[serde(rename = "deliveryId")]
        id: String,
    },
    Nack {
        #[serde(rename = "deliveryId")]
        id: String,
    },
    Ping,
    Subscribe(SubscribeRequest),
    Unsubscribe {
        topic: Option<String>,
    },
}

enum Output {
    Event([Bytes; 4]),
    Control(Message),
}

/// Serves a socket until it closes. Like Apache EventMesh, it ignores invalid commands.
pub(crate) async fn serve(
    mut socket: ServerSocket,
    state: Arc<HttpState>,
    client: Client,
    stream: Stream,
    tracked: Tracked,
    stopping: watch::Receiver<bool>,
) {
    match tracked.run(Box::pin(run(&mut socket, state, client, stream, &tracked, stopping))).await {
        Ok(Ok(())) => {}
        Ok(Err(reason)) => tracked.fail(reason),
        Err(disconnect) => {
            drop(tracked);
            let close = Message::Close(Some(disconnect.close_frame()));
            let _ = timeout(Tracked::CLOSE_TIMEOUT, socket.send(close)).await;
        }
    }
}

/// Returns the reason if the client timed out.
async fn run(
    socket: &mut ServerSocket,
    state: Arc<HttpState>,
    client: Client,
    mut stream: Stream,
    tracked: &Tracked,
    mut stopping: watch::Receiver<bool>,
) -> Result<(), &'static str> {
    let mut last_seen = Instant::now();
    let mut ping = last_seen + KEEP_ALIVE;
    loop {
        let messages: Vec<Output> = tokio::select! {
            event = stream.next() => match stream.handle_event(event).await {
                Ok(pushed) => pushed.into_iter().map(|pushed| Output::Event(pushed.segments)).collect(),
                Err(_) => break,
            },
            message = socket.recv() => {
                last_seen = Instant::now();
                if let Some(Ok(Message::Text(text))) = &message {
                    tracked.add_bytes_in(text.len());
                }
                match message {
                    Some(Ok(Message::Text(text))) => match serde_json::from_str(&text) {
                        Ok(command) => {
                            let client_key = &stream.mailbox.client_key;
                            let response = handle(&state, &client, client_key, command).await;
                            response.into_iter().map(Output::Control).collect()
                        }
                        Err(_) => Vec::new(),
                    },
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return Ok(()),
                    Some(Ok(_)) => Vec::new(),
                }
            }
            () = sleep_until(ping) => {
                if last_seen.elapsed() > WS_IDLE_TIMEOUT {
                    return Err("heartbeat lost");
                }
                ping += KEEP_ALIVE;
                vec![Output::Control(Message::Ping(Bytes::new()))]
            }
            () = shutdown(&mut stopping) => break,
        };
        for message in messages {
            tracked.add_bytes_out(match &message {
                Output::Event(segments) => segments.iter().map(Bytes::len).sum(),
                Output::Control(Message::Text(text)) => text.len(),
                Output::Control(_) => 0,
            });
            let send = async {
                match message {
                    Output::Event(segments) => socket.send_text(&segments).await,
                    Output::Control(message) => socket.send(message).await,
                }
            };
            // Disconnect a client that does not read, so that its events go to other members.
            if timeout(WS_WRITE_TIMEOUT, send).await.map_err(|_| "the client stopped reading")?.is_err() {
                return Ok(());
            }
        }
    }
    let close =
        Message::Close(Some(CloseFrame { code: close_code::AWAY, reason: "the server is stopping".into() }));
    let _ = timeout(WS_WRITE_TIMEOUT, socket.send(close)).await;
    Ok(())
}

async fn handle(
    state: &HttpState,
    client: &Client,
    client_key: &ClientKey,
    command: ClientCommand,
) -> Option<Message> {
    let response: Value = match command {
        ClientCommand::Ack { id } => {
            state.settle(client, &id, Outcome::Ack).await.err().map(|error| json!({"error": error.error}))?
        }
        ClientCommand::Nack { id } => {
            let outcome = Outcome::Requeue { delay_ms: 0 };
            state.settle(client, &id, outcome).await.err().map(|error| json!({"error": error.error}))?
        }
        ClientCommand::Ping => json!({"type": "pong"}),
        ClientCommand::Subscribe(body) => {
            match state.subscribe(client, body.with_client(&client_key.client)).await {
                Ok(id) => json!({"type": "subscribed", "subscriptionId": id}),
                Err(error) => json!({"error": error.error}),
            }
        }
        ClientCommand::Unsubscribe { topic } => {
            json!({
                "type": "unsubscribed",
                "removed": state.mailboxes.unsubscribe(client, client_key, topic.as_deref()).await,
            })
        }
    };
    Some(Message::Text(response.to_string().into()))
}
