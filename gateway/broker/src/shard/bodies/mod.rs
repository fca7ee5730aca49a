//! Message bodies: the in-memory cache, and the threads that read bodies and write blobs.

mod blob_writer;
mod cache;
mod deferred;
mod frames;
mod payload_sizes;
mod read_ahead;
mod reader_pool;
mod shared_buffers;

pub(crate) use blob_writer::BlobWriter;
pub(crate) use cache::BodyCache;
pub(crate) use deferred::{DeferredRead, DeferredReads};
pub(crate) use payload_sizes::PayloadSizes;
pub(crate) use reader_pool::{BrowseItem, BrowseRead, HistoryRead, PageRead, StoredEvent};
