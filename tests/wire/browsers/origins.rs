//! The origin policy of SSE, WebSocket and HTTP.
