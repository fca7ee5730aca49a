//! Returns freed memory to the system after a burst.
//!
//! mimalloc keeps freed memory for a few seconds, so that steady traffic can reuse it. It checks that delay only
//! while it allocates, so a server that falls idle would stay at its peak size.

use std::time::Duration;
use std::{io, thread};

const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a thread that releases the memory whose delay has passed. It has no effect with another allocator.
pub(crate) fn start_purging() -> io::Result<()> {
    let purge = || {
        loop {
            thread::park_timeout(PURGE_INTERVAL);
            mimalloc::collect(false);
        }
    };
    thread::Builder::new().name("framegate-purge".to_owned()).spawn(purge).map(drop)
}
