//! Runs the server as a child process and provides clients that share no code with its codecs.

// Links the protocols into the plugin registry.
use framegate as _;

pub mod amqp_spec;
pub mod bunqueue;
pub mod bunqueue_compare;
pub mod client;
pub mod eventmesh;
pub mod gateway;
pub mod http;
pub mod interrupted;
pub mod lines;
pub mod login;
pub mod matrix;
pub mod messagex;
mod openapi;
pub mod peers;
pub mod problems;
pub mod pusher;
pub mod receiver;
pub mod sharding;
pub mod sse;
pub mod udp;
pub mod wait;
pub mod websocket;

pub use gateway::{Gateway, Options};
pub use wait::wait_until;
