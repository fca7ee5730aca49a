//! Carries a [`Channel`] over a link. Each message is preceded by its length as a big-endian `u32`.

use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::pin::pin;

use bytes::BytesMut;
use framegate_broker::mirror::Channel;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter, split};

use crate::listeners::Io;

const BUFFER_BYTES: usize = 32 * 1024;

/// Passes messages both ways until the link or the channel has ended.
pub(crate) async fn carry(io: impl Io, channel: Channel) {
    let Channel { mut incoming, outgoing, .. } = channel;
    let (reader, writer) = split(io);
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    let receive = async {
        loop {
            let length = reader.read_u32().await? as usize;
            if length > Channel::MESSAGE_BYTES_MAX {
                return Err(io::Error::other(format!("a message of {length} bytes is too large")));
            }
            let mut message = BytesMut::zeroed(length);
            reader.read_exact(&mut message).await?;
            // If the other end has stopped, its last messages must still be sent.
            let _ = outgoing.send(message.freeze()).await;
        }
    };
    let send = async {
        while let Some(message) = incoming.recv().await {
            writer.write_u32(u32::try_from(message.len()).map_err(io::Error::other)?).await?;
            writer.write_all(&message).await?;
            if incoming.is_empty() {
                writer.flush().await?;
            }
        }
        writer.shutdown().await
    };
    let mut receive = pin!(receive);
    let result: io::Result<()> = tokio::select! {
        result = &mut receive => result,
        result = send => match result {
            // The peer has closed the link, but its last messages may be unread.
            Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => receive.await,
            result => result,
        },
    };
    if let Err(error) = result {
        tracing::debug!("channel closed: {error}");
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn the_last_messages_of_a_closed_link_arrive_although_a_write_fails() {
        let (link, mut peer) = duplex(1024);
        let (mut near, far) = Channel::pair();
        // More messages than the channel holds.
        let sent: Vec<u8> = (0..20).collect();
        for &byte in &sent {
            peer.write_all(&[0, 0, 0, 1, byte]).await.expect("an open link");
        }
        drop(peer);
        near.outgoing.send(Bytes::from_static(b"late")).await.expect("an open channel");
        tokio::spawn(carry(link, far));
        let mut received = Vec::new();
        while let Some(message) = near.incoming.recv().await {
            received.extend(message);
        }
        assert_eq!(received, sent);
    }
}
