//! Reads and writes whole packets on the stream to a remote broker.

use std::time::Duration;

use framegate_adaptor_api::broker::routes::relay::Stream;
use framegate_adaptor_api::bytes::{Buf as _, Bytes, BytesMut};
use framegate_adaptor_api::tokio::io::{
    AsyncReadExt as _, AsyncWriteExt as _, BufWriter, ReadHalf, WriteHalf, split,
};
use framegate_adaptor_api::tokio::sync::mpsc;
use framegate_adaptor_api::tokio::time::timeout;

use super::limits::BRIDGE_CONNECT_TIMEOUT;
use crate::codec::Reader;
use crate::codec::client::RawPacket;

const BUFFER_BYTES: usize = 16 * 1024;
/// How much of an oversized packet is kept: enough for the longest topic and a packet id.
const START_BYTES: usize = u16::MAX as usize + 4;

/// The two parts of a packet, of which the second may be a large payload.
pub(super) type Parts = [Bytes; 2];

pub(super) fn open(stream: Box<dyn Stream>, packet_bytes_max: usize) -> (PacketReader, PacketWriter) {
    let (input, output) = split(stream);
    let reader = PacketReader {
        input,
        buffer: BytesMut::new(),
        packet_bytes_max,
        silence_max: BRIDGE_CONNECT_TIMEOUT,
    };
    (reader, PacketWriter(BufWriter::with_capacity(BUFFER_BYTES, output)))
}

pub(super) struct PacketReader {
    input: ReadHalf<Box<dyn Stream>>,
    buffer: BytesMut,
    packet_bytes_max: usize,
    /// How long a read may wait before the connection counts as lost.
    pub(super) silence_max: Duration,
}

impl PacketReader {
    /// Reads the next packet. An oversized one is cut short, so that it can be acknowledged without being buffered.
    pub(super) async fn next(&mut self) -> Result<RawPacket, String> {
        let (first, len) = loop {
            let mut rest = Reader(self.buffer.get(1..).unwrap_or_default());
            if let Some(len) = rest.partial_varint().map_err(|fault| fault.message)? {
                let first = self.buffer[0];
                let header_len = self.buffer.len() - rest.0.len();
                self.buffer.advance(header_len);
                break (first, len as usize);
            }
            self.fill().await?;
        };
        let kept = if len > self.packet_bytes_max { len.min(START_BYTES) } else { len };
        while self.buffer.len() < kept {
            self.fill().await?;
        }
        let body = self.buffer.split_to(kept).freeze();
        let mut unread = len - kept;
        while unread > self.buffer.len() {
            unread -= self.buffer.len();
            self.buffer.clear();
            self.fill().await?;
        }
        self.buffer.advance(unread);
        Ok(RawPacket { first, body, len })
    }

    async fn fill(&mut self) -> Result<(), String> {
        self.buffer.reserve(BUFFER_BYTES);
        match timeout(self.silence_max, self.input.read_buf(&mut self.buffer)).await {
            Ok(Ok(0)) => Err("the broker has closed the connection".to_owned()),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(lost(&error)),
            Err(_) => Err(format!("the broker has not answered for {} s", self.silence_max.as_secs())),
        }
    }
}

pub(super) struct PacketWriter(BufWriter<WriteHalf<Box<dyn Stream>>>);

impl PacketWriter {
    pub(super) async fn write(&mut self, packet: &[u8]) -> Result<(), String> {
        self.0.write_all(packet).await.map_err(|error| lost(&error))?;
        self.0.flush().await.map_err(|error| lost(&error))
    }

    /// Writes packets until an empty one arrives, and then ends the stream.
    pub(super) async fn write_all(mut self, mut packets: mpsc::Receiver<Parts>) -> Result<(), String> {
        let written = async {
            while let Some([head, payload]) = packets.recv().await.filter(|[head, _]| !head.is_empty()) {
                self.0.write_all(&head).await?;
                self.0.write_all(&payload).await?;
                if packets.is_empty() {
                    self.0.flush().await?;
                }
            }
            self.0.shutdown().await
        };
        written.await.map_err(|error| lost(&error))
    }
}

fn lost(error: &std::io::Error) -> String {
    format!("the connection is lost: {error}")
}
