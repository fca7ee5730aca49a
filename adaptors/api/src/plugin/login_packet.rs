//! The hook of the protocols whose WebSocket clients need no check of their origin.

/// Declares that a protocol's WebSocket clients log in with a packet, so that pages of any origin may connect to a
/// listener that requires a login. Pass it to `Protocol::extensions`.
#[derive(Debug)]
pub struct LoginPacket {
    /// The protocol's registry name.
    pub protocol: &'static str,
}

inventory::collect!(LoginPacket);
