//! Centrifugo as a peer, with its memory engine.

use std::fs;
use std::io;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::certificate::Certificate;
use crate::pubsub::Transport;
use crate::servers::{Server, free_port, poll_until};
use crate::subscriber::{Handshake, text_message, upgrade};
use crate::tools::tool_path;

/// Starts it with unidirectional transports, and neither history nor credentials.
pub(crate) fn start() -> io::Result<Server> {
    start_with(json!({
        "client": {"insecure": true},
        "uni_sse": {"enabled": true},
        "uni_websocket": {"enabled": true},
    }))
}

/// Starts it with TLS, JWTs that are signed with `secret`, and a history from which clients recover.
pub(crate) fn start_with_recovery(certificate: &Certificate, secret: &str) -> io::Result<Server> {
    let channels = json!({"allow_subscribe_for_client": true, "force_recovery": true, "history_size": 100, "history_ttl": "600s"});
    start_with(json!({
        "http_server": {"tls": {"enabled": true, "cert_pem": certificate.file, "key_pem": certificate.key_file}},
        "client": {"token": {"hmac_secret_key": secret}},
        "channel": {"without_namespace": channels},
    }))
}

fn start_with(mut config: Value) -> io::Result<Server> {
    let home = tempfile::tempdir()?;
    let port = free_port()?;
    config["http_server"]["address"] = json!("127.0.0.1");
    config["http_server"]["port"] = json!(port);
    config["http_api"] = json!({"insecure": true});
    config["usage_stats"] = json!({"disabled": true});
    config["log"] = json!({"level": "error"});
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
