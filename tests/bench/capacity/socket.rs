//! A WebSocket client that sends operations in batches and answers pings.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::subscriber::{Handshake, text_message, upgrade};

const TEXT: u8 = 1;
const CLOSE: u8 = 8;
const PING: u8 = 9;
/// The operations in one message.
const BATCH: usize = 500;
pub(super) const BODY_BYTES: usize = 256;

pub(crate) struct Socket(BufReader<TcpStream>);

impl Socket {
    pub(crate) async fn connect(address: &str) -> io::Result<Self> {
        Self::open(address, "/v1/ws", "Sec-WebSocket-Protocol: framegate.v1.json\r\n").await
    }

    /// Opens a WebSocket of any protocol. `headers` has additional header lines.
    pub(crate) async fn open(address: &str, path: &str, headers: &str) -> io::Result<Self> {
        let mut socket = BufReader::new(Handshake::get(path, &upgrade(headers)).connect(address).await?);
        let mut head = String::new();
        while socket.read_line(&mut head).await? > "\r\n".len() {}
        if !head.starts_with("HTTP/1.1 101") {
            return Err(io::Error::other(format!("the upgrade failed: {head}")));
        }
        Ok(Self(socket))
    }

    pub(crate) async fn send(&mut self, text: &str) -> io::Result<()> {
        self.0.write_all(&text_message(text)).await
    }

    /// Sends operations in one message, and waits until all have succeeded. Each is the text of its members.
    pub(super) async fn call(&mut self, operations: &[String]) -> io::Result<()> {
        // Only the last operation has an id. The others get no response unless they fail.
        let text = format!(r#"[{{{},"id":"last"}}]"#, operations.join("},{"));
        self.send(&text).await?;
        while !self.next_text().await?.contains(r#""id":"last""#) {}
        Ok(())
    }

    /// Publishes one event for each pair of a topic and an id.
    pub(super) async fn publish(&mut self, events: impl Iterator<Item = (String, u64)>) -> io::Result<()> {
        self.publish_data(events.map(|(topic, id)| (topic, id, "x".repeat(BODY_BYTES)))).await
    }

    /// Publishes one event for each topic, id and text. The text must need no escaping in JSON.
    pub(crate) async fn publish_data(
        &mut self,
        events: impl Iterator<Item = (String, u64, String)>,
    ) -> io::Result<()> {
        let mut operations = events.map(|(topic, id, data)| {
            format!(
                r#""op":"publish","topic":"{topic}","event":{{"specversion":"1.0","id":"{id}","source":"/bench","type":"t","data":"{data}"}}"#
            )
        });
        loop {
            let batch: Vec<_> = operations.by_ref().take(BATCH).collect();
            if batch.is_empty() {
                return Ok(());
            }
            self.call(&batch).await?;
        }
    }

    /// Returns the next text message. Fails if it reports an error.
    pub(crate) async fn next_text(&mut self) -> io::Result<String> {
        loop {
            let [first, length] = self.0.read_u16().await?.to_be_bytes();
            let length = match length {
                126 => self.0.read_u16().await?.into(),
                127 => self.0.read_u64().await? as usize,
                short => short.into(),
            };
            let mut payload = vec![0; length];
            self.0.read_exact(&mut payload).await?;
            let text = String::from_utf8_lossy(&payload);
            match first & 0x0f {
                TEXT if !text.contains(r#""op":"error""#) => return Ok(text.into_owned()),
                TEXT | CLOSE => return Err(io::Error::other(format!("the server sent {text:.500}"))),
                PING => {
                    self.0
                        .write_all(&[&[0x8a, 0x80 | length as u8, 0, 0, 0, 0], &payload[..]].concat())
                        .await?;
                }
                _ => {}
            }
        }
    }
}
