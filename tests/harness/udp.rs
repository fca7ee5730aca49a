//! A UDP client.

use std::net::UdpSocket;

use crate::wait::WAIT_MAX;

/// One source address. It receives only what comes from the server's own address.
pub struct Udp(UdpSocket);

impl Udp {
    /// Takes a new source port for the listener at `address`.
    #[must_use]
    pub fn open(address: &str) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        socket.connect(address).expect("the server's address");
        socket.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        Self(socket)
    }

    /// Returns the address that the server sees.
    #[must_use]
    pub fn address(&self) -> String {
        self.0.local_addr().expect("an address").to_string()
    }

    /// Sends one datagram.
    pub fn send(&self, datagram: &str) {
        self.0.send(datagram.as_bytes()).expect("send");
    }

    /// Waits for one datagram.
    #[must_use]
    pub fn receive(&self) -> String {
        let mut buffer = vec![0; 1 << 16];
        let len = self.0.recv(&mut buffer).expect("a datagram");
        String::from_utf8_lossy(&buffer[..len]).into_owned()
    }

    /// Sends a datagram, and returns the next one from the server.
    #[must_use]
    pub fn call(&self, datagram: &str) -> String {
        self.send(datagram);
        self.receive()
    }
}
