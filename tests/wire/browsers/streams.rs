//! Control messages and encodings of SSE and WebSocket.
