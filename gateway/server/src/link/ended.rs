//! Records the links of forwarded clients that this node has ended itself, because their client has left.
//!
//! To the owner, a link that the network has closed looks the same. The node therefore names these links before its
//! next heartbeat echo, and the owner counts no delivery attempt when any other link ends.
//!
//! A link is named as soon as its client is known to have left, before its last input is sent. After a stall, the owner
//! waits for an echo before it lets that input consume, so it does not depend on when the end of the link arrives.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use framegate_broker::lock::LockExt as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::listeners::Io;

/// Precedes the id of an ended link on a heartbeat link. No echo has this value.
pub(crate) const LINK_ENDED: u8 = 3;
/// The ids that may wait for a heartbeat of one shard. The owner takes further links for broken ones.
const UNREPORTED_MAX: usize = 64 * 1024;

/// The unreported links of each shard. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct EndedLinks(Arc<Mutex<BTreeMap<u16, Vec<NonZeroU64>>>>);

impl EndedLinks {
    /// Records `id` when `io` is shut down or dropped, unless it has failed or reached its end before. The returned
    /// handle records it earlier.
    pub(super) fn watch(&self, shard: u16, id: NonZeroU64, io: Box<dyn Io>) -> (Box<dyn Io>, LinkEnd) {
        let end = LinkEnd(Some(Arc::new(OpenLink { shard, id: id.get().into(), ended: self.clone() })));
        (Box::new(Watched { io, end: end.clone() }), end)
    }

    /// Removes the links of a shard, and encodes them for its heartbeat link.
    pub(crate) fn take_report(&self, shard: u16) -> Vec<u8> {
        let ids = self.0.locked().remove(&shard);
        let mut report = Vec::new();
        for id in ids.unwrap_or_default() {
            report.push(LINK_ENDED);
            report.extend_from_slice(&id.get().to_be_bytes());
        }
        report
    }
}

/// Records that the client of one link has left. The default is for a link without a client, and does nothing.
#[derive(Clone, Default)]
pub(crate) struct LinkEnd(Option<Arc<OpenLink>>);

struct OpenLink {
    shard: u16,
    /// Zero once either side has ended the link.
    id: AtomicU64,
    ended: EndedLinks,
}

impl LinkEnd {
    /// Only the first call has an effect.
    pub(crate) fn record(&self) {
        let Some((link, id)) = self.0.as_ref().zip(self.take_id()) else { return };
        let mut ended = link.ended.0.locked();
        let ids = ended.entry(link.shard).or_default();
        if ids.len() < UNREPORTED_MAX {
            ids.push(id);
        }
    }

    fn take_id(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.0.as_ref()?.id.swap(0, Ordering::Relaxed))
    }
}

struct Watched {
    io: Box<dyn Io>,
    end: LinkEnd,
}

impl Watched {
    fn check<T>(&self, result: io::Result<T>) -> Poll<io::Result<T>> {
        Poll::Ready(result.inspect_err(|_| _ = self.end.take_id()))
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.end.record();
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let space = buffer.remaining();
        let result = ready!(Pin::new(&mut self.io).poll_read(context, buffer));
        if space > 0 && buffer.remaining() == space {
            self.end.take_id();
        }
        self.check(result)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.io).poll_write(context, bytes));
        self.check(result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = ready!(Pin::new(&mut self.io).poll_flush(context));
        self.check(result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.end.record();
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
