//! One connection to a remote broker: the handshake, and requests that wait for their answers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use framegate_adaptor_api::tokio::time::sleep;

use super::limits::{BRIDGE_INFLIGHT_MAX, BRIDGE_RECEIVED_MAX};
use super::socket::{self, PacketReader, PacketWriter, Parts};
use super::url::Remote;
use crate::codec::client::{self as packets, Greeting, Publication, Terms, Verdict};
use crate::codec::{Version, reason};

/// The packets that may wait for the socket.
const OUTPUT_MAX: usize = 64;
/// The payloads of `state_topic`.
pub(super) const CONNECTED: &str = "1";
pub(super) const DISCONNECTED: &str = "0";

/// The reason for a lost connection if nothing more is known.
pub(super) const ENDED: &str = "the connection has ended";

/// The connection has ended.
pub(super) struct Closed;

pub(super) type Answer = oneshot::Receiver<Verdict>;

/// Sends packets on a connection. All routes of a link share it.
pub(super) struct Client {
    pub(super) version: Version,
    pub(super) terms: Terms,
    output: mpsc::Sender<Parts>,
    window: Arc<Semaphore>,
    /// `None` once the connection has ended.
    requests: Mutex<Option<Requests>>,
}

/// The requests that wait for an answer, by packet id.
#[derive(Default)]
struct Requests {
    waiting: HashMap<u16, (oneshot::Sender<Verdict>, OwnedSemaphorePermit)>,
    last_id: u16,
}

/// An accepted connection, with the parts that its link must drive.
pub(super) struct Connected {
    pub(super) client: Arc<Client>,
    pub(super) reader: PacketReader,
    pub(super) writer: PacketWriter,
    pub(super) output: mpsc::Receiver<Parts>,
    pub(super) ping_interval: Duration,
}

/// Connects with the newest protocol version that the broker accepts. The caller limits the time.
pub(super) async fn connect(
    remote: &Remote,
    name: &str,
    packet_bytes_max: usize,
) -> Result<Connected, String> {
    let older = remote.version.unwrap_or(Version::V3_1_1);
    let attempts = [
        matches!(remote.version, None | Some(Version::V5)).then_some((Version::V5, false)),
        (older != Version::V5 && remote.tries_private).then_some((older, true)),
        (older != Version::V5).then_some((older, false)),
    ];
    let mut refusal = String::new();
    for (version, is_bridge) in attempts.into_iter().flatten() {
        let (mut reader, mut writer) = socket::open(remote.server.connect(name).await?, packet_bytes_max);
        let greeting = Greeting {
            version,
            is_bridge,
            client_id: &remote.client_id,
            is_clean: remote.is_clean,
            keep_alive: remote.keep_alive_s,
            receive_max: BRIDGE_RECEIVED_MAX,
            will: remote.state_topic.as_deref().map(|topic| (topic, DISCONNECTED)),
            credentials: remote.credentials.as_ref(),
        };
        writer.write(&greeting.encode()).await?;
        let unanswered =
            |reason| format!("{reason} before it accepted the login; check the port, TLS and the version");
        let answer = reader.next().await.map_err(unanswered)?;
        match answer.connack(version).map_err(|fault| fault.message)? {
            Ok(terms) => return Ok(Connected::new(remote, version, terms, reader, writer)),
            Err(verdict) => {
                refusal = format!("the broker refused the connection: {verdict}");
                if verdict.code != reason::UNSUPPORTED_VERSION {
                    break;
                }
            }
        }
    }
    Err(refusal)
}

impl Connected {
    fn new(
        remote: &Remote,
        version: Version,
        terms: Terms,
        mut reader: PacketReader,
        writer: PacketWriter,
    ) -> Self {
        let keep_alive_s =
            terms.keep_alive.filter(|seconds| *seconds > 0).unwrap_or(remote.keep_alive_s.into());
        let ping_interval = Duration::from_secs(keep_alive_s.into());
        reader.silence_max = 2 * ping_interval;
        let window = terms.receive_max.unwrap_or(u32::MAX).min(BRIDGE_INFLIGHT_MAX.into());
        let (sender, output) = mpsc::channel(OUTPUT_MAX);
        let client = Client {
            version,
            terms,
            output: sender,
            window: Arc::new(Semaphore::new(window as usize)),
            requests: Mutex::new(Some(Requests::default())),
        };
        Self { client: Arc::new(client), reader, writer, output, ping_interval }
    }
}

impl Client {
    /// Sends a packet that has no answer.
    pub(super) async fn send(&self, packet: Bytes) -> Result<(), Closed> {
        self.output.send([packet, Bytes::new()]).await.map_err(|_| Closed)
    }

    /// Sends a message. With QoS 0, there is no answer.
    pub(super) async fn publish(&self, message: &Publication) -> Result<Option<Answer>, Closed> {
        let encode = |id| [message.encode_head(self.version, id), message.payload.clone()];
        if message.qos > 0 {
            return self.request(encode).await.map(Some);
        }
        self.output.send(encode(0)).await.map_err(|_| Closed)?;
        Ok(None)
    }

    /// Subscribes, or unsubscribes if there is no QoS.
    pub(super) async fn change_subscription(&self, filter: &str, qos: Option<u8>) -> Result<Answer, Closed> {
        self.request(|id| [packets::subscription(self.version, id, filter, qos), Bytes::new()]).await
    }

    async fn request(&self, encode: impl FnOnce(u16) -> Parts) -> Result<Answer, Closed> {
        let permit = Arc::clone(&self.window).acquire_owned().await.map_err(|_| Closed)?;
        let slot = self.output.reserve().await.map_err(|_| Closed)?;
        let mut requests = self.requests.locked();
        let Requests { waiting, last_id } = requests.as_mut().ok_or(Closed)?;
        // The window is far smaller than the number of ids, so one is free.
        loop {
            *last_id = last_id.wrapping_add(1).max(1);
            if !waiting.contains_key(last_id) {
                break;
            }
        }
        let (sender, answer) = oneshot::channel();
        waiting.insert(*last_id, (sender, permit));
        slot.send(encode(*last_id));
        Ok(answer)
    }

    /// Passes an answer to its request. An unknown id belongs to an earlier connection.
    pub(super) fn answer(&self, id: u16, verdict: Verdict) {
        let request = self.requests.locked().as_mut().and_then(|requests| requests.waiting.remove(&id));
        if let Some((sender, _permit)) = request {
            let _ = sender.send(verdict);
        }
    }

    /// Pings until the connection ends. The answers keep the reader from timing out.
    pub(super) async fn keep_alive(&self, interval: Duration) -> Closed {
        loop {
            sleep(interval).await;
            if let Err(closed) = self.send(packets::PING).await {
                return closed;
            }
        }
    }

    /// Fails all requests, now and later.
    pub(super) fn close(&self) {
        self.window.close();
        self.requests.locked().take();
    }

    /// Waits until the connection has ended.
    pub(super) async fn closed(&self) {
        self.output.closed().await;
    }
}
