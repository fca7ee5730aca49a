//! Lists and closes connections.

use std::collections::HashMap;

use framegate_adaptor_api::connections::{ConnectionStatus, Connections, Disconnect, DisconnectCause};
use framegate_broker::{ConnectionInfo, Name, Principal};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::{Caller, Connection, Consumer, Error, Management, Role, ShardCall, ShardService, VhostAdmin};

#[derive(Clone, Serialize, Deserialize)]
struct ListConnections {
    principal: Principal,
    vhost: Option<String>,
}

impl ShardCall for ListConnections {
    const NAME: &'static str = "list.connections";
    type Output = Vec<Connection>;

    async fn run(self, shard: Management) -> Result<Self::Output, Error> {
        let caller = shard.caller(self.principal);
        let Some(vhost) = self.vhost else { return caller.shard_connections().await };
        caller.vhost(&Name::new(&vhost)?)?;
        caller.select_connections(None, |candidate| candidate == vhost).await
    }
}

#[derive(Serialize, Deserialize)]
struct CloseConnection {
    principal: Principal,
    vhost: String,
    id: u64,
    reason: String,
}

impl ShardCall for CloseConnection {
    const NAME: &'static str = "close_connection";
    type Output = ();

    async fn run(self, shard: Management) -> Result<(), Error> {
        let caller = shard.caller(self.principal);
        let vhost = Name::new(&self.vhost)?;
        let id = self.id;
        caller.vhost(&vhost)?;
        let registry = shard.state().get::<Connections>();
        let is_target = |client: &ConnectionStatus| {
            Connection::has_id(client, id) && client.vhost.as_ref() == Some(&vhost)
        };
        let Some(client) = registry.summaries().into_iter().find(is_target) else {
            if broker_connections(&shard).await?.get(&id).is_some_and(|info| info.vhost == vhost) {
                return Err(Error::conflict(format!(
                    "connection {id} belongs to the server, not to a client"
                )));
            }
            return Err(unknown_connection(id, &vhost));
        };
        if !client
            .principal
            .as_ref()
            .is_some_and(|user| caller.principal().is_owner(user.name(), Some(user.account())))
        {
            caller.require(Role::Administrator)?;
        }
        if !registry.close(client.id, Disconnect::new(DisconnectCause::Operator, &self.reason)) {
            return Err(unknown_connection(id, &vhost));
        }
        let object = format!("{} {}", client.endpoint.protocol, client.endpoint.peer);
        caller.audit("close connection", Some(&vhost), &object);
        Ok(())
    }
}

inventory::submit! { ShardService::of::<ListConnections>() }
inventory::submit! { ShardService::of::<CloseConnection>() }

fn unknown_connection(id: u64, vhost: &str) -> Error {
    Error::not_found(format!("connection {id} does not exist in vhost '{vhost}'"))
}

/// Returns the broker's connections in all vhosts of the shard, by id.
async fn broker_connections(shard: &Management) -> Result<HashMap<u64, ConnectionInfo>, Error> {
    let Some(vhost) = shard.broker().admin().vhosts().pop() else { return Ok(HashMap::new()) };
    let principal = Principal::unrestricted(Name::from_static("management"));
    let connections = shard.broker().admin().queries(&principal, &vhost).connections().await?;
    Ok(connections.into_iter().map(|info| (info.id.0, info)).collect())
}

impl Caller {
    /// Lists the connections of a vhost, or of all shards, by vhost and id.
    ///
    /// # Errors
    /// 403 without [`Role::Viewer`]. Without [`Role::Monitor`], only the user's own connections are listed.
    pub fn connections<'a>(
        &'a self,
        vhost: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<Vec<Connection>, Error>> {
        Box::pin(async move {
            let call =
                ListConnections { principal: self.principal().clone(), vhost: vhost.map(Name::to_string) };
            let mut connections: Vec<_> = self.gather(vhost, call).await?.into_iter().flatten().collect();
            connections.sort_by(|a, b| a.vhost.cmp(&b.vhost));
            Ok(connections)
        })
    }

    /// Lists the connections of this shard, by id.
    ///
    /// # Errors
    /// As for [`Self::connections`].
    pub async fn shard_connections(&self) -> Result<Vec<Connection>, Error> {
        self.select_connections(None, |_| true).await
    }

    /// Closes a client's connection, which returns its unsettled messages to their queues.
    ///
    /// # Errors
    /// 403 without [`Role::Operator`], or without [`Role::Administrator`] for another user's connection.
    pub async fn close_connection(&self, vhost: &Name, id: u64, reason: &str) -> Result<(), Error> {
        self.require(Role::Operator)?;
        let principal = self.principal().clone();
        let reason = reason.to_owned();
        let call = CloseConnection { principal, vhost: vhost.to_string(), id, reason };
        self.management().call_vhost(vhost, call).await
    }

    /// Lists the visible connections of this shard in the vhosts that `select` accepts, or the one with `id`.
    async fn select_connections(
        &self,
        id: Option<u64>,
        select: impl Fn(&str) -> bool + Sync,
    ) -> Result<Vec<Connection>, Error> {
        self.require(Role::Viewer)?;
        let shard = self.management();
        let sees_all = self.has_role(Role::Monitor);
        let is_own = |user: &Principal| self.principal().is_owner(user.name(), Some(user.account()));
        let mut infos = broker_connections(shard).await?;
        let is_selected = |client: &ConnectionStatus| {
            let login = client.principal.as_ref().zip(client.vhost.as_ref());
            id.is_none_or(|id| Connection::has_id(client, id))
                && login.is_some_and(|(user, vhost)| (sees_all || is_own(user)) && select(vhost))
        };
        let mut connections = Vec::new();
        for client in shard.state().get::<Connections>().list(is_selected).await {
            let info = infos.remove(&Connection::id_of(&client));
            connections.extend(Connection::of_client(client, info));
        }
        // The remaining connections belong to the server, whatever their user name is.
        let internal = infos
            .into_values()
            .filter(|info| sees_all && id.is_none_or(|id| id == info.id.0) && select(&info.vhost));
        connections.extend(internal.map(Connection::of_broker));
        for connection in connections.iter_mut().filter(|connection| connection.node.is_empty()) {
            shard.shards().node_name().clone_into(&mut connection.node);
        }
        connections.sort_by_key(|connection| connection.id);
        Ok(connections)
    }
}

impl VhostAdmin {
    /// Returns one connection of the vhost, by its `id` or its `log_id`.
    ///
    /// # Errors
    /// 404 if it does not exist, or if [`Caller::connections`] would not list it.
    pub async fn connection(&self, id: u64) -> Result<Connection, Error> {
        self.caller()
            .select_connections(Some(id), |vhost| self.name() == vhost)
            .await?
            .pop()
            .ok_or_else(|| unknown_connection(id, self.name()))
    }

    pub(crate) async fn consumers(&self) -> Result<Vec<Consumer>, Error> {
        let shard = self.caller().management();
        let mut consumers =
            shard.broker().admin().consumers(self.caller().principal(), Some(self.name())).await?;
        consumers.retain(|consumer| consumer.is_push || consumer.unacked > 0);
        consumers.sort_by(|a, b| {
            (&a.queue, a.connection, a.consumer.0).cmp(&(&b.queue, b.connection, b.consumer.0))
        });
        let mut clients: HashMap<_, _> =
            consumers.iter().map(|consumer| (consumer.connection.0, None)).collect();
        let has_consumer = |client: &ConnectionStatus| clients.contains_key(&Connection::id_of(client));
        let listed = shard.state().get::<Connections>().list(has_consumer).await;
        clients.extend(listed.into_iter().map(|client| (Connection::id_of(&client), Some(client))));
        let describe = |info: framegate_broker::ConsumerInfo| {
            let client = clients.get(&info.connection.0).and_then(Option::as_ref);
            Consumer::new(info, client)
        };
        Ok(consumers.into_iter().map(describe).collect())
    }
}
