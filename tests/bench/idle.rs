//! Memory of idle connections.

use std::io;

use tokio::net::TcpStream;
use tokio::runtime::Runtime;

use crate::servers::Server;
use crate::subscriber::{Handshake, text_message, upgrade};

const CONNECTIONS: u64 = 2000;

/// Measures the RSS growth per idle connection, with a new server for each protocol.
pub(crate) fn run(runtime: &Runtime) -> io::Result<()> {
    let websocket = Handshake {
        subscribe_message: text_message(r#"{"op":"subscribe","id":1,"sub":"s","topic":"idle","ack":"auto"}"#),
        ready_marker: r#""op":"ok""#,
        ..Handshake::get("/v1/ws", &upgrade("Sec-WebSocket-Protocol: framegate.v1.json\r\n"))
    };
    let kinds = [
        ("messagex", None),
        ("sse", Some(Handshake::get("/v1/sse?topic=idle", "Accept: text/event-stream\r\n"))),
        ("websocket", Some(websocket)),
    ];
    for (kind, handshake) in kinds {
        let server = Server::framegate()?;
        let before = server.tree().rss_kib();
        let sockets = runtime.block_on(connect(&server, handshake.as_ref()))?;
        let growth_kib = server.tree().rss_kib().saturating_sub(before);
        drop(sockets);
        let kib_each = growth_kib as f64 / CONNECTIONS as f64;
        let object = serde_json::json!({"path": format!("idle {kind}"), "connections": CONNECTIONS, "kib_each": kib_each});
        println!("{object}");
        eprintln!("idle {kind}: {kib_each:.1} KiB per connection");
    }
    Ok(())
}

async fn connect(server: &Server, handshake: Option<&Handshake>) -> io::Result<Vec<TcpStream>> {
    let mut sockets = Vec::new();
    for _ in 0..CONNECTIONS {
        sockets.push(match handshake {
            Some(handshake) => {
                let mut socket = handshake.connect(&server.http).await?;
                handshake.subscribe(&mut socket).await?;
                socket
            }
            None => {
                let mut socket = TcpStream::connect(&server.messagex).await?;
                crate::messagex::ping(&mut socket).await?;
                socket
            }
        });
    }
    Ok(sockets)
}
