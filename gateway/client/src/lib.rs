//! An async client for [`bunqueue`] jobs and [`messagex`] messages, built on tokio. It does not depend on the
//! broker, and also works with the bunqueue 2.9.5 server.
//!
//! ```no_run
//! use framegate_client::bunqueue::{Client, NewJob};
//!
//! # async fn example() -> framegate_client::Result<()> {
//! let client = Client::connect("127.0.0.1:6789").await?;
//! let id = client.push("mails", &NewJob::new("welcome", "ann@example.com")).await?;
//! println!("{id} is {:?}", client.state(&id).await?);
//! # Ok(())
//! # }
//! ```
//!
//! Both clients use the same transport, which [`Options`] configures. Clones of a client share a pool of
//! connections, and concurrent requests are pipelined. A lost connection is restored in the background. The
//! requests that it carried fail at once and are never replayed, because the server may have executed them.
//! To retry a push safely, give the job an id. For throughput, keep many requests in flight.
//!
//! Each of these types has an example:
//!
//! - [`bunqueue::Client`] pushes and inspects jobs, and [`bunqueue::Worker`] processes them.
//! - [`messagex::Client`] publishes and consumes messages.
//! - [`Options`] and [`Tls`] configure logins, the pool and encryption.

pub mod bunqueue;
mod error;
pub mod messagex;
mod options;
mod transport;

pub use error::{Error, Result};
pub use options::Options;
pub use transport::{Stats, Tls};
