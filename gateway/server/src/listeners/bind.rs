//! Binds the listeners' sockets. Each error suggests a flag that fixes it.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket, UdpSocket};

use super::plan::{ListenerKind, ListenerPlan};
use super::udp;
use crate::exit::FatalError;

/// Large enough for a wave of reconnects. The system lowers it to its own limit, which is `net.core.somaxconn` on Linux.
const BACKLOG: u32 = 65_535;

/// A listener with its sockets.
pub(crate) struct BoundListener {
    pub(crate) planned: ListenerPlan,
    pub(crate) sockets: Sockets,
}

pub(crate) enum Sockets {
    /// The main socket, and a second one on `[::1]` if the listener uses its default address.
    Tcp(Vec<TcpListener>),
    Udp(UdpSocket),
}

impl Sockets {
    /// Returns the number of sockets that accept connections.
    pub(crate) fn accept_loops(&self) -> usize {
        match self {
            Self::Tcp(sockets) => sockets.len(),
            Self::Udp(_) => 0,
        }
    }
}

impl BoundListener {
    /// Returns the listener's name with each of its addresses, the main socket first.
    pub(crate) fn addresses(&self) -> Vec<(String, String)> {
        let addresses: Vec<_> = match &self.sockets {
            Sockets::Tcp(sockets) => sockets.iter().map(TcpListener::local_addr).collect(),
            Sockets::Udp(socket) => vec![socket.local_addr()],
        };
        addresses.into_iter().flatten().map(|addr| (self.planned.name.to_owned(), addr.to_string())).collect()
    }
}

/// Binds a listener. Must be called within the runtime.
pub(crate) fn bind(planned: ListenerPlan) -> Result<BoundListener, FatalError> {
    let explain = |error: std::io::Error| bind_error(planned.name, planned.addr, &error);
    if planned.udp.is_some() {
        let socket = udp::bind(planned.name, planned.addr).map_err(explain)?;
        return Ok(BoundListener { planned, sockets: Sockets::Udp(socket) });
    }
    let mut sockets = vec![listen(planned.addr).map_err(explain)?];
    if planned.is_default && matches!(planned.kind, ListenerKind::Stream { .. }) {
        let addr = SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), planned.addr.port());
        match listen(addr) {
            Ok(socket) => sockets.push(socket),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                return Err(bind_error(planned.name, addr, &error));
            }
            Err(error) => tracing::warn!("{}: not listening on {addr}: {error}", planned.name),
        }
    }
    Ok(BoundListener { planned, sockets: Sockets::Tcp(sockets) })
}

/// Rejects a listener that remote clients can reach without credentials, unless anonymous access is explicitly
/// allowed.
pub(crate) fn check_exposure(
    planned: &ListenerPlan,
    no_credentials: bool,
    allow_anonymous: bool,
) -> Result<(), FatalError> {
    let has_secret = matches!(planned.kind, ListenerKind::Cluster) || planned.has_own_credentials();
    if has_secret || !no_credentials || allow_anonymous {
        return Ok(());
    }
    let exposure = if !planned.addr.ip().is_loopback() {
        format!("{} is not a loopback address", planned.addr)
    } else if planned.proxy.is_some() {
        "proxy_protocol admits remote clients".to_owned()
    } else {
        return Ok(());
    };
    Err(FatalError::usage(format!(
        "{}: {exposure} and no credentials are configured; add [[auth.users]] or [[auth.tokens]] to the \
         configuration, or pass --allow-anonymous; if all users are stored, set auth.require_login",
        planned.name
    )))
}

fn listen(addr: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

fn bind_error(name: &str, addr: SocketAddr, error: &std::io::Error) -> FatalError {
    let mut other = addr;
    let message = match error.kind() {
        ErrorKind::AddrInUse => {
            other.set_port(addr.port().checked_add(1).unwrap_or(1024));
            format!("{addr} is in use; stop the other program, or pass --listen {name}={other}")
        }
        ErrorKind::PermissionDenied => {
            other.set_port(addr.port().saturating_add(8000));
            format!("{addr} is not allowed for this user ({error}); pass --listen {name}={other}")
        }
        ErrorKind::AddrNotAvailable => {
            let loopback = SocketAddr::from(([127, 0, 0, 1], addr.port()));
            format!("{addr} is not an address of this machine; pass --listen {name}={loopback}")
        }
        _ => format!("{addr} cannot be bound: {error}; pass --listen {name}=IP:PORT with another address"),
    };
    FatalError::usage(format!("{name}: {message} or --listen {name}=off"))
}

#[cfg(test)]
mod tests {
    use framegate_broker::Name;

    use super::*;
    use crate::exit::Exit;

    fn planned(addr: SocketAddr) -> ListenerPlan {
        ListenerPlan {
            name: "toy",
            kind_name: "toy",
            addr,
            is_default: false,
            vhost: Name::from_static("/"),
            anonymous_user: None,
            ignores_wrong_credentials: false,
            tls: None,
            proxy: None,
            udp: None,
            kind: ListenerKind::Http(Vec::new()),
        }
    }

    #[tokio::test]
    async fn address_in_use_error_suggests_another_port() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").expect("bind failed");
        let addr = other.local_addr().expect("an address");
        let error = bind(planned(addr)).err().expect("refused");
        let next = SocketAddr::new(addr.ip(), addr.port().checked_add(1).unwrap_or(1024));
        assert_eq!(error.exit, Exit::Usage);
        assert_eq!(
            error.message,
            format!(
                "toy: {addr} is in use; stop the other program, or pass --listen toy={next} or --listen toy=off"
            )
        );
    }

    #[tokio::test]
    async fn unavailable_address_error_suggests_loopback() {
        let error = bind(planned(SocketAddr::from(([192, 0, 2, 1], 9)))).err().expect("refused");
        assert_eq!(
            error.message,
            "toy: 192.0.2.1:9 is not an address of this machine; pass --listen toy=127.0.0.1:9 or --listen toy=off"
        );
    }

    #[test]
    fn unauthenticated_listeners_must_be_on_loopback() {
        let wildcard = planned(SocketAddr::from(([0, 0, 0, 0], 5)));
        assert!(check_exposure(&wildcard, false, false).is_ok());
        assert!(check_exposure(&wildcard, true, true).is_ok());
        assert!(check_exposure(&planned(SocketAddr::from(([127, 0, 0, 9], 5))), true, false).is_ok());
        let error = check_exposure(&wildcard, true, false).expect_err("refused");
        assert_eq!(
            error.message,
            "toy: 0.0.0.0:5 is not a loopback address and no credentials are configured; add [[auth.users]] or \
             [[auth.tokens]] to the configuration, or pass --allow-anonymous; if all users are stored, set \
             auth.require_login"
        );
    }
}
