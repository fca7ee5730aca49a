//! Passes each TCP connection and each UDP peer to the shard of its vhost, on this node or another.
//!
//! Where the client names its vhost at login, as in AMQP, this node runs the session without a broker until the
//! vhost is known. The shard's owner then replays that input, and discards the output that the client has already
//! received.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use framegate_adaptor_api::connections::Endpoint;
use framegate_adaptor_api::internal::{Handshake, select_vhost};
use framegate_adaptor_api::session::{Authenticator, Credentials, LoginError, SessionContext};
use framegate_broker::{BrokerError, Name, Principal};
use futures_util::future::BoxFuture;

use super::anonymous_user;
use super::plan::OpenSession;
use super::socket::AcceptedStream;
use super::udp::PeerStream;
use crate::link::{Client, Purpose, tunnel, write_frame};
use crate::node::{Listener, Node, Service, Upstream, connect};
use crate::shutdown::until_signalled;

/// How long a login waits for the newest users. It then uses the known ones, so that an election for shard 0
/// does not keep clients from the other shards.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct StreamDispatcher {
    node: Arc<Node>,
    listener: Arc<Listener>,
    protocol: &'static str,
    open: OpenSession,
    /// A template; the peer is replaced for each connection.
    context: SessionContext,
    /// Whether a client's shard depends on its login.
    selects_vhost: bool,
}

impl StreamDispatcher {
    pub(crate) fn new(
        node: &Arc<Node>,
        listener: &Arc<Listener>,
        protocol: &'static str,
        open: OpenSession,
    ) -> Self {
        let config = &node.config;
        let context = SessionContext {
            peer: listener.plan.addr,
            listener: listener.plan.name,
            vhost: listener.plan.vhost.clone(),
            anonymous: node.allows_anonymous(),
            headers: node.adaptors.headers().clone(),
            adaptors: node.adaptors.clone(),
            state: node.state.clone(),
            budget: node.budget.clone(),
            settings: node.session_settings(protocol, listener.plan.name),
            message_bytes_max: config.limits.message_bytes_max,
        };
        let selects_vhost = config.shards > 1 && open(&context).may_select_vhost();
        Self {
            node: Arc::clone(node),
            listener: Arc::clone(listener),
            protocol,
            open,
            context,
            selects_vhost,
        }
    }

    /// Serves a connection until it closes or its shard moves.
    pub(crate) async fn serve(self: Arc<Self>, mut stream: AcceptedStream, peer: SocketAddr) {
        let node = &self.node;
        let listener = self.context.listener;
        if let Err(reason) = node.wait_for_directory().await {
            return tracing::debug!(listener, %peer, "connection closed: {reason}");
        }
        let Some((vhost, handshake)) = Box::pin(self.select_vhost(&mut stream, peer)).await else {
            return;
        };
        stream.tcp().limit_unsent_until_pause();
        let certificate_name = stream.certificate_name();
        let purpose = Purpose::Client(Client {
            listener: listener.to_owned(),
            address: peer,
            certified: certificate_name.clone(),
            logins: handshake.logins,
            standby: node.name.clone(),
            has_stalled: false,
            arrival: stream.arrival(),
        });
        let index = node.config.shard_of(&vhost);
        match connect(node, index, &purpose).await {
            Ok(Upstream::Local(shard)) => {
                if let Some(Service::Stream(server)) = shard.service(listener)
                    && shard.admits_clients(node.owner_timeout()).await
                {
                    shard
                        .track_connection(Box::pin(server.serve(stream, peer, certificate_name, handshake)))
                        .await;
                }
            }
            Ok(Upstream::Remote(link, mut replaced)) => {
                if stream.tcp().is_closed_by_peer() {
                    link.end.record();
                }
                let mut link = link.drained_after(replaced.clone());
                let replay = Box::pin(write_frame(&mut link.io, &handshake.input));
                if !matches!(until_signalled(&mut replaced, replay).await, Some(Ok(()))) {
                    return;
                }
                drop(handshake);
                Box::pin(tunnel(stream, &mut link.io, link.end.clone(), node.input_ended(index))).await;
            }
            Err(reason) => tracing::debug!(listener, %peer, "connection closed: {reason}"),
        }
    }

    /// Serves a UDP peer until it is forgotten or its shard moves. That is always the shard of the listener's vhost.
    pub(super) async fn serve_peer(&self, stream: PeerStream, peer: SocketAddr) {
        let node = &self.node;
        let listener = self.context.listener;
        let purpose = Purpose::Client(Client {
            listener: listener.to_owned(),
            address: peer,
            certified: None,
            logins: 0,
            standby: node.name.clone(),
            has_stalled: false,
            arrival: None,
        });
        let index = node.config.shard_of(&self.context.vhost);
        let upstream = async {
            node.wait_for_directory().await?;
            connect(node, index, &purpose).await
        };
        match Box::pin(upstream).await {
            Ok(Upstream::Local(shard)) => {
                if let Some(Service::Stream(server)) = shard.service(listener)
                    && shard.admits_clients(node.owner_timeout()).await
                {
                    shard.track_connection(server.serve_peer(Box::new(stream), peer, None)).await;
                }
            }
            Ok(Upstream::Remote(link, replaced)) => {
                let mut link = link.drained_after(replaced);
                Box::pin(tunnel(stream, &mut link.io, link.end.clone(), node.input_ended(index))).await;
            }
            Err(reason) => tracing::debug!(listener, %peer, "datagrams dropped: {reason}"),
        }
    }

    /// Runs the session without a broker until the client has named its vhost. Returns that vhost and the
    /// input that its shard must replay, or `None` if the connection ends first.
    async fn select_vhost(&self, stream: &mut AcceptedStream, peer: SocketAddr) -> Option<(Name, Handshake)> {
        if !self.selects_vhost {
            return Some((self.context.vhost.clone(), Handshake::default()));
        }
        let anonymous = self.listener.plan.anonymous_user.is_some() || self.node.allows_anonymous();
        let context = SessionContext { peer, anonymous, ..self.context.clone() };
        let mut session = (self.open)(&context);
        if let Some(name) = stream.certificate_name() {
            session.certified(&name);
        }
        let users = Arc::new(CurrentLogins(Arc::clone(&self.node)));
        let stopping = self.node.stopping.clone();
        let users = anonymous_user::authenticator(users, &self.listener.plan);
        let metrics = self.listener.stats.driver();
        let endpoint = Endpoint::new(self.protocol, context.listener, peer);
        let selected =
            select_vhost(endpoint, stream, session, &context, users, Arc::new([]), stopping, metrics).await;
        if let Err(Some(login)) = &selected {
            let index = self.node.config.shard_of(&login.vhost);
            let purpose = Purpose::FailedLogin(login.clone());
            if let Ok(Upstream::Local(shard)) = connect(&self.node, index, &purpose).await {
                shard.report_failed_login(login);
            }
        }
        selected.ok()
    }
}

/// Checks a login against the current users and vhosts. A standby's own directory lags behind a change that
/// has just succeeded, and the owner never sees a login that is refused here.
struct CurrentLogins(Arc<Node>);

impl Authenticator for CurrentLogins {
    fn authenticate<'a>(
        &'a self,
        credentials: &'a Credentials,
        anonymous: bool,
    ) -> BoxFuture<'a, Result<Principal, LoginError>> {
        Box::pin(async move {
            self.0.update_directory(UPDATE_TIMEOUT).await;
            self.0.wait_for_directory().await.map_err(|_| BrokerError::Stopping)?;
            self.0.users.authenticate(credentials, anonymous).await
        })
    }

    fn has_vhost(&self, vhost: &str) -> bool {
        self.0.users.has_vhost(vhost)
    }

    fn has_no_use_for(&self, credentials: &Credentials) -> bool {
        self.0.users.has_no_use_for(credentials)
    }
}
