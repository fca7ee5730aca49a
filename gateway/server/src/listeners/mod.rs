//! Listeners: planning them from the registry and the configuration, binding them, and accepting connections.

mod accept;
mod accept_queue;
pub(crate) mod anonymous_user;
mod bind;
mod dispatch;
mod failure_log;
mod limiter;
mod plan;
mod proxy;
mod settings;
mod socket;
mod start;
mod stats;
mod stream;
mod subject;
mod tasks;
mod tcp;
mod tls;
mod udp;
mod unusable;

#[cfg(test)]
pub(crate) use accept::{Acceptor, accept};
pub(crate) use bind::{BoundListener, Sockets, bind, check_exposure};
pub(crate) use limiter::{ConnectionLimiter, ConnectionSlot};
pub(crate) use plan::{CLUSTER, HTTP, HttpMount, ListenerKind, ListenerPlan, effective, plan};
pub(crate) use proxy::ProxyList;
#[cfg(test)]
pub(crate) use socket::Socket;
pub(crate) use socket::{AcceptedStream, Io, set_options};
pub(crate) use start::start;
pub(crate) use stats::ListenerStats;
pub(crate) use stream::StreamServer;
pub(crate) use tcp::UNSENT_BYTES_MAX;
pub(crate) use tls::Tls;
pub(crate) use unusable::{check_addresses, expired_certificates};
