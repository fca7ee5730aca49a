//! Links: authenticated connections from a node to the owner of a shard.

mod arrival;
pub(crate) mod call;
pub(crate) mod channel;
mod departure;
mod ended;
mod fingerprint;
mod handshake;
mod peers;
mod replaced;
mod tls;
mod tunnel;

use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::hmac;
use framegate_adaptor_api::internal::FailedLogin;
use framegate_broker::Arrival;
use framegate_broker::rate_limit::LogLimit;
use framegate_storage::Owner;
use serde::{Deserialize, Serialize};
use socket2::SockRef;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

pub(crate) use self::departure::{DEPARTURE_ACCEPTED, announce_departure};
use self::ended::EndedLinks;
pub(crate) use self::ended::{LINK_ENDED, LinkEnd};
use self::fingerprint::Fingerprint;
pub(crate) use self::handshake::{Responder, read_frame, read_json, write_frame, write_json};
use self::peers::Peers;
use self::tls::LinkTls;
pub(crate) use self::tunnel::tunnel;
use crate::auth::AuthDigests;
use crate::config::{Config, ConfigError, Origins, TlsSection};
use crate::listeners::{AcceptedStream, CLUSTER, Io, ListenerPlan, set_options};

/// The time to connect and authenticate.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client may go on reading its output after its shard has moved, or its standby has begun to stop.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// The management calls that a node may have open to other nodes. Further calls wait.
const CALLS_MAX: usize = 256;
/// The receive buffer of a client's link. Linux would grow it to megabytes and reopen its window in steps so large
/// that the owner would take a slow reader for a stalled one.
const CLIENT_RECEIVE_BYTES: usize = 128 * 1024;
/// The minimum interval between warnings about links that cannot be opened.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The start of a node's answer to a link for a shard that it does not serve. Other nodes compare this text.
const NOT_SERVED: &str = "it does not serve the shard";

/// The bit of a heartbeat that says that the owner holds its lease.
pub(crate) const HEARTBEAT_HOLDS_LEASE: u8 = 1;
/// The bit of a heartbeat that says that the owner cannot reach the standby's address. Release 0.1.4 sends no
/// address, so it never gets this bit, which it would misread.
pub(crate) const HEARTBEAT_UNREACHABLE: u8 = 4;

/// The first message of a link.
#[derive(Serialize, Deserialize)]
pub(crate) struct Preamble {
    pub(crate) shard: u16,
    /// The epoch in which the sender believes the receiver to own the shard.
    pub(crate) epoch: u64,
    /// The name of the node that the sender wants to reach.
    owner: String,
    pub(crate) purpose: Purpose,
    /// The random id of a client's link.
    pub(crate) id: Option<NonZeroU64>,
    fingerprint: Fingerprint,
}

impl Preamble {
    pub(crate) fn is_from_edge(&self) -> bool {
        self.fingerprint.is_edge()
    }

    /// Returns the answer of the node `receiver` if it does not serve the shard.
    pub(crate) fn not_served_by(&self, receiver: &str) -> LinkError {
        // Not `Refused`, because a new node may have been given the address of a dead owner.
        let Self { owner, epoch, .. } = self;
        LinkError::Failed(if owner == receiver {
            format!("{NOT_SERVED} in epoch {epoch}")
        } else {
            format!("its address leads to node {receiver}; check cluster.advertise on {owner}")
        })
    }
}

/// What a link carries after the handshake.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Purpose {
    /// A client's bytes. On a TCP protocol's listener, a frame with the input to replay precedes them. On a UDP
    /// listener, they are length-prefixed datagrams.
    Client(Client),
    /// One byte per heartbeat, with the bits [`HEARTBEAT_HOLDS_LEASE`] and [`HEARTBEAT_UNREACHABLE`]. The standby
    /// echoes it, after a report of the links that it has [`ended`].
    Heartbeat {
        standby: String,
        /// The address that the standby would advertise as an owner. An edge has none.
        address: Option<String>,
        /// The link only announces that the standby is stopping, and carries one byte:
        /// [`DEPARTURE_ACCEPTED`].
        is_stopping: bool,
    },
    /// One frame with the owner's answer to a handover request.
    Handover { successor: String },
    /// No data. The owner emits the failed-login event for a client that was never forwarded to it.
    FailedLogin(FailedLogin),
    /// One request to a management service and its outcome; see [`call`]. The services of mirrors then go on
    /// with a [`channel`].
    Call { service: String },
    /// Like `Call`, but any number of requests, one after the other.
    Calls { service: String },
    /// One frame with the owner's answer to a standby that has `owned` shards and asks for this one.
    Spread { successor: String, owned: usize },
    /// The bytes of a route's connection to a vhost of the shard.
    Route,
    /// No data. The sender checks that an advertised address leads to the right node.
    Probe,
}

/// The connection details of a forwarded client.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) listener: String,
    pub(crate) address: SocketAddr,
    /// The name in the client's verified certificate.
    pub(crate) certified: Option<String>,
    /// The number of logins in the input to replay.
    pub(crate) logins: u32,
    /// The name of the forwarding node.
    pub(crate) standby: String,
    /// Whether the forwarding node has just stalled or waited for an owner. It is set when the link is opened.
    pub(crate) has_stalled: bool,
    /// When the client reached the forwarding node.
    #[serde(with = "arrival")]
    pub(crate) arrival: Option<Arrival>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LinkError {
    /// The configurations of the two nodes do not match.
    #[error("{0}")]
    Refused(String),
    /// A later attempt may succeed.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
            Some(error) => {
                Self::Refused(format!("TLS failed: {error}; check listeners.cluster.tls on both nodes"))
            }
            None => Self::Failed(error.to_string()),
        }
    }
}

impl From<tokio::time::error::Elapsed> for LinkError {
    fn from(_: tokio::time::error::Elapsed) -> Self {
        Self::Failed("timed out".to_owned())
    }
}

/// Returns whether `reason` is the answer of the right node, which has yet to load the shard or has given it up.
pub(crate) fn is_not_served(reason: &str) -> bool {
    reason.starts_with(NOT_SERVED)
}

/// An open link to an owner.
pub(crate) struct Link {
    pub(crate) io: Box<dyn Io>,
    pub(crate) end: LinkEnd,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The credentials with which a node opens and accepts links.
pub(crate) struct LinkCredentials {
    key: hmac::Key,
    fingerprint: Fingerprint,
    tls: Option<LinkTls>,
}

impl LinkCredentials {
    /// Reads the secret and the certificates. Returns `None` if the cluster listener is off.
    pub(crate) fn load(
        config: &Config,
        planned: &[ListenerPlan],
        auth: &AuthDigests,
        origins: &Origins,
    ) -> Result<Option<Self>, ConfigError> {
        let listener = planned.iter().find(|listener| listener.name == CLUSTER);
        let Some((listener, secret)) = listener.zip(config.cluster.read_secret(origins)?) else {
            return Ok(None);
        };
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let tls = load_tls(listener.tls.as_ref(), origins)?;
        Ok(Some(Self { fingerprint: Fingerprint::new(&key, config, planned, auth), key, tls }))
    }
}

fn load_tls(section: Option<&TlsSection>, origins: &Origins) -> Result<Option<LinkTls>, ConfigError> {
    let tls = section.map(LinkTls::new).transpose();
    tls.map_err(|error| origins.error("listeners.cluster.tls", "{..}", error.to_string()))
}

fn random_id() -> Option<NonZeroU64> {
    let mut bytes = [0; 8];
    aws_lc_rs::rand::fill(&mut bytes).ok()?;
    NonZeroU64::new(u64::from_ne_bytes(bytes))
}

/// Opens, accepts, limits and counts the links of a node.
pub(crate) struct Links {
    credentials: ArcSwap<LinkCredentials>,
    peers: Peers,
    ended: EndedLinks,
    client_links_max: usize,
    permits: Arc<Semaphore>,
    call_permits: Arc<Semaphore>,
    refused: AtomicU64,
    failure_log: LogLimit,
}

impl Links {
    pub(crate) fn new(credentials: LinkCredentials, client_links_max: usize) -> Self {
        let permits = Arc::new(Semaphore::new(client_links_max));
        let call_permits = Arc::new(Semaphore::new(CALLS_MAX));
        let peers = Peers::new(credentials.fingerprint.clone());
        let credentials = ArcSwap::from_pointee(credentials);
        let ended = EndedLinks::default();
        let refused = AtomicU64::new(0);
        let failure_log = LogLimit::new(WARNING_INTERVAL, 1);
        Self { credentials, peers, ended, client_links_max, permits, call_permits, refused, failure_log }
    }

    /// Returns the credentials for reloaded users and certificates. The secret stays the same.
    pub(crate) fn reloaded_credentials(
        &self,
        auth: &AuthDigests,
        tls: Option<&TlsSection>,
        origins: &Origins,
    ) -> Result<LinkCredentials, ConfigError> {
        let current = self.credentials.load_full();
        let fingerprint = current.fingerprint.clone().with_auth(&current.key, auth);
        Ok(LinkCredentials { key: current.key.clone(), fingerprint, tls: load_tls(tls, origins)? })
    }

    /// Uses `credentials` for new links.
    pub(crate) fn replace_credentials(&self, credentials: LinkCredentials) {
        self.peers.reconfigure(credentials.fingerprint.clone());
        self.credentials.store(Arc::new(credentials));
    }

    /// Returns a digest of the users, tokens and JWT settings in this node's configuration.
    pub(crate) fn auth_digest(&self) -> u64 {
        self.credentials.load().fingerprint.auth_digest()
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    pub(crate) fn ended(&self) -> &EndedLinks {
        &self.ended
    }

    /// Returns the number of links over which this node forwards clients.
    pub(crate) fn client_links(&self) -> usize {
        self.client_links_max - self.permits.available_permits()
    }

    /// Returns the number of links, in either direction, that were refused.
    pub(crate) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Opens a link to the owner of a shard. Waits while the links for clients or calls are at their limit.
    pub(crate) async fn open(&self, shard: u16, owner: &Owner, purpose: &Purpose) -> Result<Link, LinkError> {
        let Some(address) = &owner.address else {
            return Err(LinkError::Refused("its cluster listener is off".to_owned()));
        };
        let permit = match purpose {
            Purpose::Client(_) | Purpose::Route => Arc::clone(&self.permits).acquire_owned().await.ok(),
            Purpose::Call { .. } => Arc::clone(&self.call_permits).acquire_owned().await.ok(),
            _ => None,
        };
        let credentials = self.credentials.load_full();
        let fingerprint = self.peers.own_fingerprint();
        let id = if matches!(purpose, Purpose::Client(_)) { random_id() } else { None };
        let preamble = Preamble {
            shard,
            epoch: owner.epoch.0,
            owner: owner.node.clone(),
            purpose: purpose.clone(),
            id,
            fingerprint,
        };
        let open = async {
            let mut io = self.connect(address, purpose).await?;
            handshake::initiate(&mut io, &credentials.key, &preamble).await?;
            self.peers.mark_joined();
            let (io, end) = match id {
                Some(id) => self.ended.watch(shard, id, io),
                None => (io, LinkEnd::default()),
            };
            Ok(Link { io, end, _permit: permit })
        };
        timeout(HANDSHAKE_TIMEOUT, open).await?.inspect_err(|error| self.count_refusal(error))
    }

    /// Checks that `address` leads to the node `name`.
    pub(crate) async fn probe(&self, name: &str, address: &str) -> Result<(), LinkError> {
        let mut own = Owner::default();
        own.node = name.to_owned();
        own.address = Some(address.to_owned());
        // No shard has this index, so the node that is reached only compares its name.
        match self.open(u16::MAX, &own, &Purpose::Probe).await {
            Err(LinkError::Failed(reason)) if is_not_served(&reason) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Warns, at a limited rate, that a link to a running owner could not be opened.
    pub(crate) fn report_failure(&self, shard: u16, owner: &Owner, reason: &str) {
        if !is_not_served(reason)
            && let Some(suppressed) = self.failure_log.acquire()
        {
            let address = owner.address.as_deref();
            let client_links = self.client_links();
            tracing::warn!(
                shard,
                address,
                client_links,
                suppressed,
                "cannot open a link to node {}: {reason}",
                owner.node
            );
        }
    }

    /// Authenticates an incoming link and compares the configurations. The caller sends the reply.
    pub(crate) async fn accept(
        &self,
        stream: &mut AcceptedStream,
    ) -> Result<(Preamble, Responder), LinkError> {
        let credentials = self.credentials.load_full();
        let accept = async {
            let (preamble, responder) = handshake::accept::<Preamble>(stream, &credentials.key).await?;
            // Admitting a probe would count as having joined a cluster.
            if !matches!(preamble.purpose, Purpose::Probe)
                && let Err(error) = self.peers.admit(&preamble.fingerprint)
            {
                responder.reply(stream, Err(error.clone())).await?;
                return Err(error);
            }
            Ok((preamble, responder))
        };
        timeout(HANDSHAKE_TIMEOUT, accept).await?.inspect_err(|error| self.count_refusal(error))
    }

    async fn connect(&self, address: &str, purpose: &Purpose) -> Result<Box<dyn Io>, LinkError> {
        let credentials = self.credentials.load_full();
        let tls = credentials.tls.as_ref();
        let resolved: Vec<SocketAddr> = lookup_host(address).await?.collect();
        if tls.is_none() && !resolved.iter().all(|addr| addr.ip().to_canonical().is_loopback()) {
            let reason =
                format!("{address} is not a loopback address, so the link requires listeners.cluster.tls");
            return Err(LinkError::Refused(reason));
        }
        let stream = TcpStream::connect(&resolved[..]).await?;
        set_options(&stream)?;
        if matches!(purpose, Purpose::Client(_)) {
            SockRef::from(&stream).set_recv_buffer_size(CLIENT_RECEIVE_BYTES)?;
        }
        match tls {
            Some(tls) => Ok(Box::new(tls.connect(address, stream).await?)),
            None => Ok(Box::new(stream)),
        }
    }

    fn count_refusal(&self, error: &LinkError) {
        self.refused.fetch_add(matches!(error, LinkError::Refused(_)).into(), Ordering::Relaxed);
    }
}
