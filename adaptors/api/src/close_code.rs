//! WebSocket close codes for [`Outbound::close`](crate::Outbound::close): those of RFC 6455, and framegate's own, which
//! are 4000 plus an HTTP status.

pub use axum::extract::ws::close_code::*;

/// The client has sent an invalid request.
pub const BAD_REQUEST: u16 = 4400;
/// The credentials are missing, invalid or no longer valid.
pub const UNAUTHORIZED: u16 = 4401;
/// The client lacks a permission.
pub const FORBIDDEN: u16 = 4403;
/// The queue or topic does not exist.
pub const NOT_FOUND: u16 = 4404;
/// The client has stopped reading or answering pings.
pub const TIMEOUT: u16 = 4408;
/// The subscription has missed events, and its protocol has no loss notice.
pub const GONE: u16 = 4410;
/// The client has reached a limit.
pub const TOO_MANY_REQUESTS: u16 = 4429;
