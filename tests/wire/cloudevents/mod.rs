//! CloudEvents over HTTP, Server-Sent Events and WebSocket.

mod attributes;
mod batches;
mod conventions;
mod group_retries;
mod groups;
mod jobs;
mod pattern_groups;
mod polling;
mod prefetch;
mod publishing;
mod sse;
mod websocket;
