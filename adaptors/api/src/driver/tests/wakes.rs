//! Checks that the WebSocket transport loses no wakeup and does not poll needlessly.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use axum::Error;
use axum::extract::ws::Message;
use futures_util::{Sink, Stream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use super::fake_broker::delivery;
use super::sockets::serve_broker;
use super::{FakeBroker, FakeSession, context};
use crate::driver::connection::Connection;
use crate::driver::drive;
use crate::driver::outgoing::DirectWrite;
use crate::driver::websocket::WebSocketTransport;
use crate::session::{MessageFormat, UnfinishedBudget};

#[derive(Default)]
struct State {
    input: Vec<Message>,
    reader: Option<Waker>,
    writer: Option<Waker>,
    read_polls: usize,
    /// Whether a flush has to wait.
    full: bool,
    /// A message that arrives during the next flush.
    during_flush: Option<Message>,
}

impl State {
    fn arrive(&mut self, message: Message) {
        self.input.push(message);
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// A socket whose readiness the test controls. Each registered waker is called once.
#[derive(Clone)]
struct Socket {
    state: Arc<Mutex<State>>,
    output: mpsc::UnboundedSender<Message>,
}

impl DirectWrite for Socket {}

impl Stream for Socket {
    type Item = Result<Message, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.state.lock().unwrap();
        state.read_polls += 1;
        if state.input.is_empty() {
            state.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(Ok(state.input.remove(0))))
    }
}

impl Sink<Message> for Socket {
    type Error = Error;

    fn poll_ready(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn start_send(self: Pin<&mut Self>, item: Message) -> Result<(), Error> {
        self.output.send(item).map_err(Error::new)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        let mut state = self.state.lock().unwrap();
        if let Some(message) = state.during_flush.take() {
            state.arrive(message);
        }
        if state.full {
            state.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }
}

struct Fixture {
    socket: Socket,
    receive: mpsc::UnboundedReceiver<Message>,
    broker: FakeBroker,
    stop: watch::Sender<bool>,
    _task: JoinHandle<()>,
}

impl Fixture {
    fn start() -> Self {
        let (output, receive) = mpsc::unbounded_channel();
        let socket = Socket { state: Arc::default(), output };
        let broker = FakeBroker::default();
        let (stop, stopped) = watch::channel(false);
        let transport = WebSocketTransport::new(socket.clone(), MessageFormat::Text);
        let context = context(&UnfinishedBudget::default());
        let session = Box::<FakeSession>::default();
        let connection = Connection::new(
            session,
            transport,
            broker.clone(),
            &context,
            stopped,
            Arc::default(),
            super::register(&context),
        );
        let task = tokio::spawn(async move { drive(Box::new(connection), &Default::default()).await });
        Self { socket, receive, broker, stop, _task: task }
    }

    fn state<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        access(&mut self.socket.state.lock().unwrap())
    }

    fn arrive(&self, text: &str) {
        self.state(|state| state.arrive(Message::Text(text.into())));
    }

    fn unblock(&self) {
        let writer = self.state(|state| {
            state.full = false;
            state.writer.take()
        });
        writer.expect("writer is pending").wake();
    }

    async fn expect(&mut self, text: &str) {
        assert_eq!(self.receive.recv().await.unwrap(), Message::Text(text.into()));
    }
}

#[tokio::test(start_paused = true)]
async fn output_does_not_poll_for_input() {
    let mut fixture = Fixture::start();
    fixture.arrive("echo up\n");
    fixture.expect("up\n").await;
    fixture.broker.emit(vec![delivery("first")]);
    fixture.expect("first\n").await;
    let read_polls = fixture.state(|state| state.read_polls);
    for n in 0..100 {
        fixture.broker.emit(vec![delivery(&n.to_string())]);
        fixture.expect(&format!("{n}\n")).await;
    }
    assert_eq!(fixture.state(|state| state.read_polls), read_polls);
    fixture.arrive("echo input\n");
    fixture.expect("input\n").await;
}

#[tokio::test(start_paused = true)]
async fn message_arriving_during_a_flush_is_read() {
    let mut fixture = Fixture::start();
    fixture.arrive("echo up\n");
    fixture.expect("up\n").await;
    for n in 0..100 {
        let message = Message::Text(format!("echo in {n}\n").into());
        fixture.state(|state| state.during_flush = Some(message));
        fixture.broker.emit(vec![delivery(&n.to_string())]);
        fixture.expect(&format!("{n}\n")).await;
        fixture.expect(&format!("in {n}\n")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn traffic_resumes_after_a_blocked_flush() {
    let mut fixture = Fixture::start();
    fixture.arrive("echo up\n");
    fixture.expect("up\n").await;
    for n in 0..100 {
        fixture.state(|state| state.full = true);
        fixture.broker.emit(vec![delivery("held")]);
        fixture.expect("held\n").await;
        // Both the reply and the next delivery wait for the flush.
        fixture.broker.emit(vec![delivery(&n.to_string())]);
        fixture.arrive("echo in\n");
        tokio::task::yield_now().await;
        fixture.unblock();
        let mut texts = [fixture.receive.recv().await.unwrap(), fixture.receive.recv().await.unwrap()];
        texts.sort_by_key(|message| message.to_text().unwrap().to_owned());
        assert_eq!(texts, [Message::Text(format!("{n}\n").into()), Message::Text("in\n".into())]);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_connection_notices_shutdown() {
    let mut fixture = Fixture::start();
    fixture.arrive("echo up\n");
    fixture.expect("up\n").await;
    fixture.stop.send_replace(true);
    fixture.expect("draining\n").await;
    let Message::Close(Some(frame)) = fixture.receive.recv().await.unwrap() else { panic!("no close") };
    assert_eq!(frame.code, 1001);
}

/// Sends traffic in both directions over a real socket, on several threads.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_traffic_in_both_directions_is_complete() {
    const MESSAGES: usize = 2000;
    let broker = FakeBroker::default();
    let url = serve_broker(broker.clone()).await;
    let client = tokio::task::spawn_blocking(move || {
        let address = url.trim_start_matches("ws://").trim_end_matches("/ws");
        let stream = std::net::TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
        let (mut socket, _) = tungstenite::client(url.as_str(), stream).unwrap();
        let mut replies = 0;
        let mut deliveries = 0;
        socket.send(tungstenite::Message::text("ask\n")).unwrap();
        socket.send(tungstenite::Message::text("echo 0\n")).unwrap();
        while replies < MESSAGES || deliveries < MESSAGES {
            match socket.read().unwrap() {
                tungstenite::Message::Text(text) if text.starts_with("delivery ") => {
                    assert_eq!(text.trim_end(), format!("delivery {deliveries}"));
                    deliveries += 1;
                }
                tungstenite::Message::Text(text) => {
                    assert_eq!(text.trim_end(), replies.to_string());
                    replies += 1;
                    if replies < MESSAGES {
                        socket.send(tungstenite::Message::text(format!("echo {replies}\n"))).unwrap();
                    }
                }
                _ => {}
            }
        }
    });
    broker.batch().await;
    for n in 0..MESSAGES {
        broker.emit(vec![delivery(&format!("delivery {n}"))]);
        if n % 16 == 0 {
            tokio::task::yield_now().await;
        }
    }
    client.await.unwrap();
}
