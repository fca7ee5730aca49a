//! Records the links of forwarded clients that this node has ended itself, because their client has left.
//!
//! To the owner, a link that the network has closed looks the same. The node therefore names these links before its
//! next heartbeat echo, and the owner blames no client for the end of any other.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use framegate_broker::lock::LockExt as _;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::listeners::Io;

/// Precedes the id of an ended link on a heartbeat link. An echo is 0 or 1.
pub(crate) const LINK_ENDED: u8 = 3;
/// The ids that may wait for a heartbeat of one shard. The owner takes further links for broken ones.
const UNREPORTED_MAX: usize = 64 * 1024;

/// The unreported links of each shard. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct EndedLinks(Arc<Mutex<BTreeMap<u16, Vec<NonZeroU64>>>>);

impl EndedLinks {
    /// Records `id` when `io` is shut down or dropped, unless it has failed or reached its end before.
    pub(super) fn watch(&self, shard: u16, id: NonZeroU64, io: Box<dyn Io>) -> Box<dyn Io> {
        Box::new(Watched { io, shard, id: Some(id), ended: self.clone() })
    }

    /// Removes the links of a shard, and encodes them for its heartbeat link.
    pub(crate) fn take_report(&self, shard: u16) -> Vec<u8> {
        let (ids, mut report) = (self.0.locked().remove(&shard), Vec::new());
        for id in ids.unwrap_or_default() {
            report.push(LINK_ENDED);
            report.extend_from_slice(&id.get().to_be_bytes());
        }
        report
    }
}

struct Watched {
    io: Box<dyn Io>,
    shard: u16,
    /// `None` once either side has ended the link.
    id: Option<NonZeroU64>,
    ended: EndedLinks,
}

impl Watched {
    fn record_end(&mut self) {
        let Some(id) = self.id.take() else { return };
        let mut ended = self.ended.0.locked();
        let ids = ended.entry(self.shard).or_default();
        if ids.len() < UNREPORTED_MAX {
            ids.push(id);
        }
    }

    fn check<T>(&mut self, result: io::Result<T>) -> Poll<io::Result<T>> {
        Poll::Ready(result.inspect_err(|_| self.id = None))
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.record_end();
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
            self.id = None;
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
        self.record_end();
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
