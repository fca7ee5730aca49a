//! WebSocket compression.
