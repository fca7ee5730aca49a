//! Tests of [`EventStream`] over in-memory pipes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::BoxError;
use hyper::body::Frame;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::*;

/// A body that ends when its channel closes.
struct ChannelBody(mpsc::UnboundedReceiver<Result<Bytes, BoxError>>);

impl axum::body::HttpBody for ChannelBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.0.poll_recv(context).map(|item| item.map(|data| data.map(Frame::data)))
    }
}

/// A socket that counts completed writes.
struct CountingSocket(DuplexStream, Arc<AtomicUsize>);

impl AsyncRead for CountingSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for CountingSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(context, bytes);
        self.1.fetch_add(usize::from(written.is_ready()), Ordering::Relaxed);
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

struct Fixture {
    client: DuplexStream,
    data: Option<mpsc::UnboundedSender<Result<Bytes, BoxError>>>,
    writes: Arc<AtomicUsize>,
    stop: watch::Sender<bool>,
    task: JoinHandle<io::Result<()>>,
}

/// A stream over a pipe that holds `pipe` bytes.
fn start(pipe: usize) -> Fixture {
    let (client, server) = duplex(pipe);
    let (data, queue) = mpsc::unbounded_channel();
    let mut response = Response::new(Body::new(ChannelBody(queue)));
    let fields = [("content-type", "text/event-stream"), ("connection", "keep-alive"), ("x-a", "1")];
    for (name, value) in fields {
        response.headers_mut().insert(name, value.parse().expect("a value"));
    }
    let writes = Arc::<AtomicUsize>::default();
    let (stop, stopping) = watch::channel(false);
    let stream = EventStream::new(CountingSocket(server, Arc::clone(&writes)), response, stopping);
    let task = tokio::spawn(async move {
        let (sender, result) = oneshot::channel();
        batch::run(Box::pin(async move { drop(sender.send(stream.run().await)) })).await;
        result.await.expect("the stream has ended")
    });
    Fixture { client, data: Some(data), writes, stop, task }
}

impl Fixture {
    fn send(&self, text: &str) {
        let data = self.data.as_ref().expect("body is open");
        data.send(Ok(Bytes::copy_from_slice(text.as_bytes()))).expect("send");
    }

    async fn read_until(&mut self, end: &str) -> String {
        let mut read = Vec::new();
        while !read.ends_with(end.as_bytes()) {
            assert_ne!(self.client.read_buf(&mut read).await.expect("read"), 0, "ended early");
        }
        String::from_utf8(read).expect("text")
    }
}

/// Decodes a chunked body. Returns `None` if the final chunk is missing.
fn decode_chunks(mut text: &str) -> Option<String> {
    let mut data = String::new();
    loop {
        let (size, rest) = text.split_once("\r\n")?;
        let size = usize::from_str_radix(size, 16).expect("a size");
        let (piece, rest) = rest.split_at(size);
        data.push_str(piece);
        text = rest.strip_prefix("\r\n").expect("the end of a chunk");
        if size == 0 {
            assert_eq!(text, "");
            return Some(data);
        }
    }
}

#[tokio::test]
async fn head_chunks_and_end_are_written() {
    let mut fixture = start(1 << 16);
    let head = fixture.read_until("\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nx-a: 1\r\ndate: "));
    assert!(head.ends_with(" GMT\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n"), "{head}");
    fixture.send("data: 1\n\n");
    assert_eq!(fixture.read_until("\r\n").await, "9\r\ndata: 1\n\n\r\n");
    fixture.send("");
    fixture.send("data: twenty bytes.\n\n");
    fixture.data = None;
    let mut rest = String::new();
    fixture.client.read_to_string(&mut rest).await.expect("read");
    assert_eq!(rest, "15\r\ndata: twenty bytes.\n\n\r\n0\r\n\r\n");
    fixture.task.await.expect("join failed").expect("stream succeeds");
}

#[tokio::test]
async fn batch_writes_an_event_and_leaves_a_full_socket_to_the_task() {
    let mut fixture = start(256);
    fixture.read_until("\r\n\r\n").await;
    for len in [10, 1000, DEFERRED_BYTES_MAX + 1, 10] {
        let text = "x".repeat(len);
        let before = fixture.writes.load(Ordering::Relaxed);
        batch::deliver(|| fixture.send(&text));
        assert_eq!(fixture.writes.load(Ordering::Relaxed), before + 1);
        assert_eq!(fixture.read_until("x\r\n").await, format!("{len:x}\r\n{text}\r\n"));
    }
    batch::deliver(|| {
        fixture.send("last");
        fixture.data = None;
    });
    assert_eq!(fixture.read_until("0\r\n\r\n").await, "4\r\nlast\r\n0\r\n\r\n");
    fixture.task.await.expect("join failed").expect("stream succeeds");
}

#[tokio::test]
async fn ready_chunks_share_one_write() {
    let mut fixture = start(1 << 16);
    fixture.read_until("\r\n\r\n").await;
    let before = fixture.writes.load(Ordering::Relaxed);
    for n in 0..50 {
        fixture.send(&format!("data: {n}\n\n"));
    }
    fixture.data = None;
    let mut rest = String::new();
    fixture.client.read_to_string(&mut rest).await.expect("read");
    assert_eq!(decode_chunks(&rest).expect("complete").matches("data: ").count(), 50);
    assert_eq!(fixture.writes.load(Ordering::Relaxed) - before, 1);
}

#[tokio::test]
async fn slow_peer_receives_everything_in_order() {
    for pipe in [1, 7, 1000] {
        let mut fixture = start(pipe);
        fixture.read_until("\r\n\r\n").await;
        let mut expected = String::new();
        let mut rest = Vec::new();
        for n in 0..300 {
            // Mix small and large chunks, and send some while the socket is full.
            let padding = if n % 100 == 50 { COPIED_BYTES_MAX + n } else { n % 7 };
            let event = format!("data: {n} {}\n\n", "x".repeat(padding));
            fixture.send(&event);
            expected.push_str(&event);
            if n % 3 == 0 {
                assert_ne!(fixture.client.read_buf(&mut rest).await.expect("read"), 0);
            }
        }
        fixture.data = None;
        fixture.client.read_to_end(&mut rest).await.expect("read");
        assert!(decode_chunks(&String::from_utf8(rest).expect("text")) == Some(expected), "pipe of {pipe}");
        fixture.task.await.expect("join failed").expect("stream succeeds");
    }
}

#[tokio::test]
async fn input_is_ignored_and_disconnect_ends_an_idle_stream() {
    let mut fixture = start(1 << 16);
    fixture.read_until("\r\n\r\n").await;
    fixture.client.write_all(&[b'x'; 5000]).await.expect("write failed");
    fixture.send("data: 1\n\n");
    fixture.read_until("1\n\n\r\n").await;
    fixture.client.shutdown().await.expect("shut down socket");
    fixture.task.await.expect("join failed").expect("stream succeeds");
    assert!(fixture.data.expect("body is open").is_closed(), "the body is dropped");
}

#[tokio::test]
async fn body_error_omits_the_final_chunk() {
    let mut fixture = start(1 << 16);
    fixture.read_until("\r\n\r\n").await;
    fixture.send("data: 1\n\n");
    fixture.data.take().expect("body is open").send(Err("broken".into())).expect("send");
    let mut rest = String::new();
    fixture.client.read_to_string(&mut rest).await.expect("read");
    assert_eq!(decode_chunks(&rest), None);
    assert_eq!(fixture.task.await.expect("join failed").expect_err("failed").to_string(), "broken");
}

#[tokio::test(start_paused = true)]
async fn stalled_peer_does_not_delay_shutdown() {
    let mut fixture = start(16);
    fixture.send("data: 1\n\n");
    tokio::time::sleep(DRAIN_TIMEOUT * 100).await;
    assert!(!fixture.task.is_finished(), "there is no timeout before shutdown");
    fixture.stop.send_replace(true);
    assert_eq!(
        (&mut fixture.task).await.expect("join failed").expect_err("stream times out").kind(),
        io::ErrorKind::TimedOut
    );
    let mut reading = start(16);
    reading.send("data: 1\n\n");
    reading.stop.send_replace(true);
    reading.data = None;
    let mut rest = String::new();
    reading.client.read_to_string(&mut rest).await.expect("read");
    assert!(rest.ends_with("9\r\ndata: 1\n\n\r\n0\r\n\r\n"), "a reading peer gets the whole stream: {rest}");
    reading.task.await.expect("join failed").expect("stream succeeds");
}
