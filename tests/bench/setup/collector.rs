//! An OTLP/HTTP collector that accepts every export and discards it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use crate::servers::poll_until;

const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}";

pub(super) struct Collector {
    pub(super) url: String,
    has_export: Arc<AtomicBool>,
}

impl Collector {
    pub(super) fn start(runtime: &Runtime) -> io::Result<Self> {
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let collector =
            Self { url: format!("http://{}", listener.local_addr()?), has_export: Arc::default() };
        let has_export = Arc::clone(&collector.has_export);
        runtime.spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(BufReader::new(socket), Arc::clone(&has_export)));
            }
        });
        Ok(collector)
    }

    /// Fails if no spans arrive, because the run has then not measured tracing.
    pub(super) fn wait_for_export(&self) -> io::Result<()> {
        poll_until(|| self.has_export.load(Ordering::Relaxed).then_some(()))
            .ok_or_else(|| io::Error::other("the collector received no spans"))
    }
}

async fn serve(mut socket: BufReader<TcpStream>, has_export: Arc<AtomicBool>) -> io::Result<()> {
    let mut line = String::new();
    let mut body = Vec::<u8>::new();
    while socket.read_line(&mut line).await? > 0 {
        line.make_ascii_lowercase();
        if let Some(length) = line.strip_prefix("content-length:") {
            body.resize(length.trim().parse::<usize>().map_err(io::Error::other)?, 0);
        } else if line == "\r\n" {
            socket.read_exact(&mut body).await?;
            has_export.store(true, Ordering::Relaxed);
            socket.get_mut().write_all(RESPONSE).await?;
        }
        line.clear();
    }
    Ok(())
}
