//! The names that version 0.1.0 used for the items of [`crate::webhook`].

use crate::webhook;
pub use crate::webhook::{Secret, SendError, Sink, sign};

/// The former name of [`webhook::IpNetwork`].
#[deprecated(note = "use `webhook::IpNetwork`")]
pub type Block = webhook::IpNetwork;

/// The former name of [`webhook::AddressFilter`].
#[deprecated(note = "use `webhook::AddressFilter`")]
pub type Guard = webhook::AddressFilter;

/// The former name of [`webhook::AddressRefused`].
#[deprecated(note = "use `webhook::AddressRefused`")]
pub type Refused = webhook::AddressRefused;

/// The former name of [`webhook::Response`].
#[deprecated(note = "use `webhook::Response`")]
pub type Answer = webhook::Response;

/// The former name of [`webhook::ConnectionPool`].
#[deprecated(note = "use `webhook::ConnectionPool`")]
pub type Idle = webhook::ConnectionPool;

/// The former name of [`webhook::HttpClient`].
#[deprecated(note = "use `webhook::HttpClient`")]
pub type Sender = webhook::HttpClient;

impl webhook::Response {
    /// The former name of [`Self::drain`]. The connection returns to the pool that it came from.
    #[deprecated(note = "use `drain`")]
    pub async fn finish(self, _pool: &webhook::ConnectionPool) {
        self.drain().await;
    }
}
