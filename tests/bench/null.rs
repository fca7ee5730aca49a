//! A baseline server that measures the kernel's socket cost. A `GET` subscribes, and a `POST` body is copied
//! to every subscriber with one write each. Nothing is stored or routed.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

/// Number of writer tasks, which matches the number of runtime threads.
const WRITERS: usize = 2;
/// Capacity of a writer's channel.
const CHANNEL_CAPACITY: usize = 64;

enum Command {
    Join(TcpStream, Transport),
    Write(Arc<[u8]>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Sse,
    WebSocket,
}

impl Transport {
    fn response_head(self) -> &'static [u8] {
        match self {
            Self::Sse => b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n:\n",
            Self::WebSocket => b"HTTP/1.1 101 S\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
        }
    }
}

type Senders = Arc<Vec<mpsc::Sender<Command>>>;

/// Prints the listening port and serves until the process is killed.
pub(crate) async fn serve() -> io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?.port());
    let mut senders = Vec::new();
    for _ in 0..WRITERS {
        let (sender, commands) = mpsc::channel(CHANNEL_CAPACITY);
        tokio::spawn(run_writer(commands));
        senders.push(sender);
    }
    let senders = Arc::new(senders);
    let subscriber_count = Arc::new(Mutex::new(0));
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let senders = Arc::clone(&senders);
        let subscriber_count = Arc::clone(&subscriber_count);
        tokio::spawn(async move { serve_connection(socket, &senders, &subscriber_count).await });
    }
}

async fn serve_connection(
    mut socket: TcpStream,
    senders: &Senders,
    subscriber_count: &Mutex<usize>,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(4096);
    loop {
        let end = loop {
            if let Some(offset) = buffer.windows(4).position(|w| w == b"\r\n\r\n") {
                break offset + 4;
            }
            if socket.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        };
        let head = String::from_utf8_lossy(&buffer[..end]).to_lowercase();
        if head.starts_with("get") {
            let websocket = head.contains("upgrade: websocket");
            let transport = if websocket { Transport::WebSocket } else { Transport::Sse };
            let index = {
                let mut subscriber_count = subscriber_count.lock().unwrap_or_else(PoisonError::into_inner);
                *subscriber_count += 1;
                *subscriber_count
            };
            let _ = senders[index % WRITERS].send(Command::Join(socket, transport)).await;
            return Ok(());
        }
        let length =
            head.lines().find_map(|l| l.strip_prefix("content-length: ")?.trim().parse::<usize>().ok());
        let request_len = end + length.unwrap_or(0);
        while buffer.len() < request_len {
            if socket.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
        let event: Arc<[u8]> = buffer[end..request_len].into();
        buffer.drain(..request_len);
        for sender in senders.iter() {
            let _ = sender.send(Command::Write(Arc::clone(&event))).await;
        }
        socket.write_all(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n").await?;
    }
}

async fn run_writer(mut commands: mpsc::Receiver<Command>) -> io::Result<()> {
    let mut subscribers: Vec<(TcpStream, Transport)> = Vec::new();
    while let Some(command) = commands.recv().await {
        let body = match command {
            Command::Join(mut socket, transport) => {
                // The writer sends the response, so that a client that has received it cannot miss an event.
                socket.write_all(transport.response_head()).await?;
                subscribers.push((socket, transport));
                continue;
            }
            Command::Write(body) => body,
        };
        let sse = [b"id: 1700000000:0\ndata: ", &body[..], b"\n\n"].concat();
        // An unmasked text frame of at most 65,535 bytes.
        let websocket = [&[0x81, 126][..], &(body.len() as u16).to_be_bytes(), &body[..]].concat();
        for (socket, transport) in &mut subscribers {
            let bytes = if *transport == Transport::Sse { &sse } else { &websocket };
            // This only yields if the socket buffer is full.
            socket.write_all(bytes).await?;
        }
    }
    Ok(())
}
