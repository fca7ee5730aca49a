//! One connection to a remote broker: the handshake, and requests that wait for their answers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use framegate_adaptor_api::broker::lock::LockExt as _;
use framegate_adaptor_api::bytes::Bytes;
use framegate_adaptor_api::tokio;
use framegate_adaptor_api::tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use framegate_adaptor_api::tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep};

use super::limits::{BRIDGE_INFLIGHT_MAX, BRIDGE_RECEIVED_MAX};
use super::replay::Replay;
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
    pub(super) ping_interval: Duration,
    pub(super) replay: Replay,
    /// The broker's `DISCONNECT`.
    pub(super) disconnect: OnceLock<Verdict>,
    pub(super) pongs: Notify,
    output: mpsc::Sender<Parts>,
    window: Arc<Semaphore>,
    window_size: u32,
    /// Ticks for each message that `rate_limit` allows. An even pace satisfies any way of measuring the rate.
    pace: Option<tokio::sync::Mutex<Interval>>,
    /// `None` once the connection has ended.
    requests: Mutex<Option<Requests>>,
    /// The topic of the unanswered message that was sent alone.
    suspect: Mutex<Option<String>>,
}

/// The requests that wait for an answer.
struct Requests {
    /// Oldest first.
    waiting: VecDeque<Request>,
    /// When the oldest request became the oldest. Its time starts then, because a slow network delays it until then.
    oldest_since: Instant,
    last_id: u16,
}

struct Request {
    id: u16,
    answer: oneshot::Sender<Verdict>,
    _permit: OwnedSemaphorePermit,
}

/// An accepted connection, with the parts that its link must drive.
pub(super) struct Connected {
    pub(super) client: Arc<Client>,
    pub(super) reader: PacketReader,
    pub(super) writer: PacketWriter,
    pub(super) output: mpsc::Receiver<Parts>,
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
                if remote.state_topic.is_some()
                    && matches!(verdict.code, reason::RETAIN_UNSUPPORTED | reason::QOS_UNSUPPORTED)
                {
                    refusal += "; state_topic needs a retained will with QoS 1, so remove it from the URL";
                }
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
        let window_size = terms.receive_max.unwrap_or(u32::MAX).clamp(1, BRIDGE_INFLIGHT_MAX.into());
        let pace = remote.rate_limit.map(|rate| {
            let mut ticks = interval(Duration::from_secs(1) / rate);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            tokio::sync::Mutex::new(ticks)
        });
        let requests = Requests { waiting: VecDeque::new(), oldest_since: Instant::now(), last_id: 0 };
        let (sender, output) = mpsc::channel(OUTPUT_MAX);
        let client = Client {
            version,
            terms,
            ping_interval,
            replay: Replay::new(),
            disconnect: OnceLock::new(),
            pongs: Notify::new(),
            output: sender,
            window: Arc::new(Semaphore::new(window_size as usize)),
            window_size,
            pace,
            requests: Mutex::new(Some(requests)),
            suspect: Mutex::new(None),
        };
        Self { client: Arc::new(client), reader, writer, output }
    }
}

impl Client {
    /// Sends a packet that has no answer.
    pub(super) async fn send(&self, packet: Bytes) -> Result<(), Closed> {
        self.output.send([packet, Bytes::new()]).await.map_err(|_| Closed)
    }

    /// Sends a message. With QoS 0, there is no answer.
    ///
    /// A message that `is_alone` follows a ping, and nothing else is in transit until it is answered. If the broker
    /// then closes the connection, that message is the likely cause.
    pub(super) async fn publish(
        &self,
        message: &Publication,
        is_alone: bool,
    ) -> Result<Option<Answer>, Closed> {
        let is_alone = is_alone && message.qos > 0;
        let permit = self.reserve(if is_alone { self.window_size } else { 1 }).await?;
        if let Some(pace) = &self.pace {
            pace.lock().await.tick().await;
        }
        if is_alone {
            let pong = self.pongs.notified();
            self.send(packets::PING).await?;
            tokio::select! {
                () = pong => {}
                () = self.closed() => return Err(Closed),
            }
            *self.suspect.locked() = Some(message.topic.clone());
        }
        let encode = |id| [message.encode_head(self.version, id), message.payload.clone()];
        if message.qos > 0 {
            return self.request(permit, encode).await.map(Some);
        }
        self.output.send(encode(0)).await.map_err(|_| Closed)?;
        Ok(None)
    }

    /// Subscribes, or unsubscribes if there is no QoS.
    pub(super) async fn change_subscription(&self, filter: &str, qos: Option<u8>) -> Result<Answer, Closed> {
        let permit = self.reserve(1).await?;
        self.request(permit, |id| [packets::subscription(self.version, id, filter, qos), Bytes::new()]).await
    }

    async fn reserve(&self, places: u32) -> Result<OwnedSemaphorePermit, Closed> {
        Arc::clone(&self.window).acquire_many_owned(places).await.map_err(|_| Closed)
    }

    async fn request(
        &self,
        permit: OwnedSemaphorePermit,
        encode: impl FnOnce(u16) -> Parts,
    ) -> Result<Answer, Closed> {
        let slot = self.output.reserve().await.map_err(|_| Closed)?;
        let mut requests = self.requests.locked();
        let Requests { waiting, oldest_since, last_id } = requests.as_mut().ok_or(Closed)?;
        // The window is far smaller than the number of ids, so one is free.
        loop {
            *last_id = last_id.wrapping_add(1).max(1);
            if waiting.iter().all(|request| request.id != *last_id) {
                break;
            }
        }
        if waiting.is_empty() {
            *oldest_since = Instant::now();
        }
        let (sender, answer) = oneshot::channel();
        waiting.push_back(Request { id: *last_id, answer: sender, _permit: permit });
        slot.send(encode(*last_id));
        Ok(answer)
    }

    /// Passes an answer to its request. An unknown id belongs to an earlier connection.
    pub(super) fn answer(&self, id: u16, verdict: Verdict) {
        let mut requests = self.requests.locked();
        let Some(Requests { waiting, oldest_since, .. }) = requests.as_mut() else { return };
        let Some(index) = waiting.iter().position(|request| request.id == id) else { return };
        if index == 0 {
            *oldest_since = Instant::now();
        }
        self.suspect.locked().take();
        if let Some(request) = waiting.remove(index) {
            let _ = request.answer.send(verdict);
        }
    }

    /// Returns whether a route waits for a packet of the broker.
    pub(super) fn awaits_answer(&self) -> bool {
        self.window.available_permits() < self.window_size as usize
    }

    /// Returns the topic of the unanswered message that was sent alone.
    pub(super) fn suspect(&self) -> Option<String> {
        self.suspect.locked().clone()
    }

    /// Returns the broker's `DISCONNECT` if a message can have caused it, and would cause it again.
    pub(super) fn refusal(&self) -> Option<&Verdict> {
        self.disconnect.get().filter(|verdict| verdict.is_final())
    }

    /// Pings until the connection ends. The answers keep the reader from timing out.
    pub(super) async fn keep_alive(&self) -> Closed {
        loop {
            sleep(self.ping_interval).await;
            if let Err(closed) = self.send(packets::PING).await {
                return closed;
            }
        }
    }

    /// Returns the reason for a new connection once an answer is overdue. MQTT allows no repetition on the same one.
    pub(super) async fn answer_overdue(&self) -> String {
        let limit = 2 * self.ping_interval;
        loop {
            let waited = match &*self.requests.locked() {
                Some(requests) if !requests.waiting.is_empty() => requests.oldest_since.elapsed(),
                _ => Duration::ZERO,
            };
            if waited >= limit {
                return format!(
                    "the broker has not acknowledged a packet for {} s; if it limits the rate of messages, set \
                     rate_limit in the URL",
                    limit.as_secs()
                );
            }
            sleep(limit.saturating_sub(waited)).await;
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
