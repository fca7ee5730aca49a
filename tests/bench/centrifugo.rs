//! Centrifugo as a peer, with its memory engine, unidirectional transports, and neither history nor credentials.

use std::fs;
use std::io;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::pubsub::Transport;
use crate::servers::{Server, free_port, poll_until};
use crate::subscriber::{Handshake, text_message, upgrade};
use crate::tools::tool_path;

pub(crate) fn start() -> io::Result<Server> {
    let home = tempfile::tempdir()?;
    let port = free_port()?;
    let config = json!({
        "http_server": {"address": "127.0.0.1", "port": port},
        "http_api": {"insecure": true},
        "client": {"insecure": true},
        "uni_sse": {"enabled": true},
        "uni_websocket": {"enabled": true},
        "usage_stats": {"disabled": true},
        "log": {"level": "error"},
    });
    let path = home.path().join("config.json");
    fs::write(&path, config.to_string())?;
    let child = Command::new(tool_path("centrifugo", "centrifugo")?)
        .arg("--config")
        .arg(path)
        .stdout(Stdio::null())
        .stderr(fs::File::create(home.path().join("log"))?)
        .spawn()?;
    let mut server = Server::started(child, home, "centrifugo", None);
    server.http = format!("127.0.0.1:{port}");
    poll_until(|| std::net::TcpStream::connect(&server.http).ok())
        .ok_or_else(|| io::Error::other("centrifugo did not start"))?;
    Ok(server)
}

pub(crate) fn handshake(transport: Transport, topic: &str) -> Handshake {
    let connect = format!(r#"{{"subs":{{"{topic}":{{}}}}}}"#);
    let handshake = match transport {
        Transport::Sse => {
            let get = Handshake::get(&format!("/connection/uni_sse?cf_connect={connect}"), "");
            // Over HTTP/1.1, Go starts chunks within an event, and the subscribers do not decode chunks.
            Handshake { request: get.request.replace("HTTP/1.1", "HTTP/1.0"), ..get }
        }
        Transport::WebSocket => Handshake {
            subscribe_message: text_message(&connect),
            ..Handshake::get("/connection/uni_websocket", &upgrade(""))
        },
    };
    Handshake { ready_marker: r#""subs""#, ..handshake }
}
