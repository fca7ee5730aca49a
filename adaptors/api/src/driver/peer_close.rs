//! Learns from a socket that its peer has closed it, without reading up to the end of its input.
//!
//! TLS and hyper's upgraded connections hide the socket from its reader, so the answer passes through the thread.

use std::cell::Cell;

thread_local! {
    /// Whether a socket has reported a close. `None` outside [`detect_peer_close`].
    static IS_CLOSED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Runs `read`, and also returns whether the socket that it has read from is closed by its peer.
pub fn detect_peer_close<T>(read: impl FnOnce() -> T) -> (T, bool) {
    IS_CLOSED.set(Some(false));
    let result = read();
    (result, IS_CLOSED.take() == Some(true))
}

/// Called by a socket after a read. `is_closed` runs only within [`detect_peer_close`].
pub fn report_peer_close(is_closed: impl FnOnce() -> bool) {
    if IS_CLOSED.get() == Some(false) {
        IS_CLOSED.set(Some(is_closed()));
    }
}
