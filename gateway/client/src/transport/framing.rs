//! Reads and writes packets that start with a four-byte big-endian length.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};

use super::Socket;
use crate::{Error, Result};

const PREFIX_BYTES: usize = 4;
const READ_BYTES: usize = 16 * 1024;
/// A buffer that held a larger packet is replaced, so that idle connections stay small.
const RETAINED_BYTES_MAX: usize = 1024 * 1024;

pub(super) fn split(socket: Box<dyn Socket>, packet_bytes_max: usize) -> (PacketReader, PacketWriter) {
    let (reader, writer) = tokio::io::split(socket);
    (
        PacketReader { socket: reader, buffer: BytesMut::new(), packet_bytes_max },
        PacketWriter { socket: writer, buffer: BytesMut::new(), is_flushed: true, is_oversized: false },
    )
}

pub(super) struct PacketReader {
    socket: ReadHalf<Box<dyn Socket>>,
    buffer: BytesMut,
    packet_bytes_max: usize,
}

impl PacketReader {
    /// Waits for the next packet. This method is cancel safe.
    pub(super) async fn read(&mut self) -> Result<Bytes> {
        loop {
            if let Some(packet) = self.buffered()? {
                return Ok(packet);
            }
            // The buffer grows with the bytes received, not with the announced length.
            self.buffer.reserve(READ_BYTES);
            if self.socket.read_buf(&mut self.buffer).await.map_err(Error::lost)? == 0 {
                let place = if self.buffer.is_empty() { "" } else { " in the middle of a packet" };
                return Err(Error::lost(format_args!("closed by the server{place}")));
            }
        }
    }

    /// Returns the next packet if it has already arrived.
    pub(super) fn buffered(&mut self) -> Result<Option<Bytes>> {
        let Some(prefix) = self.buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let len = u32::from_be_bytes(*prefix) as usize;
        let max = self.packet_bytes_max;
        if len == 0 || len > max {
            return Err(Error::Protocol(format!("invalid packet length {len}: expected 1 to {max}")));
        }
        if self.buffer.len() < PREFIX_BYTES + len {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let packet = self.buffer.split_to(len).freeze();
        if len > RETAINED_BYTES_MAX {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(Some(packet))
    }
}

pub(super) struct PacketWriter {
    socket: WriteHalf<Box<dyn Socket>>,
    buffer: BytesMut,
    is_flushed: bool,
    is_oversized: bool,
}

impl PacketWriter {
    /// Buffers the packet that `encode` writes.
    pub(super) fn push(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        let start = self.buffer.len();
        self.buffer.put_u32(0);
        encode(&mut self.buffer);
        let len = u32::try_from(self.buffer.len() - start - PREFIX_BYTES).unwrap_or(u32::MAX);
        self.buffer[start..start + PREFIX_BYTES].copy_from_slice(&len.to_be_bytes());
        self.is_flushed = false;
        self.is_oversized |= self.buffer.len() > RETAINED_BYTES_MAX;
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.is_flushed
    }

    /// Writes all buffered packets. This method is cancel safe.
    pub(super) async fn flush(&mut self) -> Result<()> {
        self.socket.write_all_buf(&mut self.buffer).await.map_err(Error::lost)?;
        self.socket.flush().await.map_err(Error::lost)?;
        self.is_flushed = true;
        if std::mem::take(&mut self.is_oversized) {
            self.buffer = BytesMut::new();
        }
        Ok(())
    }
}
