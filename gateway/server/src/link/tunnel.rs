//! Copies bytes between a client and a link, the connection to the node that owns the client's shard.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::time::Duration;

use framegate_adaptor_api::internal::{detect_peer_close, linger};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::sync::watch;
use tokio::time::timeout;

use super::LinkEnd;
use crate::listeners::Io;
use crate::shutdown::until_signalled;

/// A buffer starts small, because most connections are idle, and doubles whenever a read fills it.
const BUFFER_BYTES_MIN: usize = 2 * 1024;
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// How long a write to the client may block. Meanwhile, the tunnel cannot notice that the link has closed.
const CLIENT_WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the input of a client that has left may take to reach the link.
const LAST_INPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a copy has ended, other than by a failed read or a timeout.
enum CopyEnd {
    Eof,
    WriteFailed,
}

/// Runs until the owner closes the link. At `stopping`, the owner sees the end of the client's input, so it
/// sends its outstanding replies and closes.
pub(crate) async fn tunnel(
    client: impl Io,
    link: impl Io,
    end: LinkEnd,
    mut stopping: watch::Receiver<bool>,
) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_owner, mut to_owner) = split(link);
    let input = async {
        // No write timeout: under flow control, the owner may stop reading from a publisher indefinitely.
        until_signalled(
            &mut stopping,
            pin!(copy(&mut from_client, &mut to_owner, Duration::MAX, Some(&end))),
        )
        .await;
        let _ = to_owner.shutdown().await;
    };
    {
        let mut input = pin!(input);
        let mut output = pin!(copy(&mut from_owner, &mut to_client, CLIENT_WRITE_TIMEOUT, None));
        tokio::select! {
            ended = &mut output => {
                // The client has left, but its socket may still hold its last requests.
                if matches!(ended, Ok(CopyEnd::WriteFailed)) {
                    let _ = timeout(LAST_INPUT_TIMEOUT, &mut input).await;
                }
            }
            () = &mut input => {
                let _ = output.await;
            }
        }
    }
    let _ = tokio::join!(
        linger(&mut from_client, &mut to_client),
        timeout(LAST_INPUT_TIMEOUT, to_owner.shutdown())
    );
}

/// Records in `end`, if there is one, that the peer of `from` has closed its side.
async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    write_timeout: Duration,
    end: Option<&LinkEnd>,
) -> io::Result<CopyEnd> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES_MIN);
    loop {
        let (bytes, is_closed) = poll_fn(|context| {
            let (read, is_closed) = detect_peer_close(|| pin!(from.read_buf(&mut buffer)).poll(context));
            read.map_ok(|bytes| (bytes, is_closed))
        })
        .await?;
        if bytes == 0 {
            return Ok(CopyEnd::Eof);
        }
        if is_closed && let Some(end) = end {
            end.record();
        }
        let write = async {
            to.write_all(&buffer).await?;
            to.flush().await
        };
        if timeout(write_timeout, write).await?.is_err() {
            return Ok(CopyEnd::WriteFailed);
        }
        if buffer.len() == buffer.capacity() && buffer.len() < BUFFER_BYTES_MAX {
            buffer = Vec::with_capacity(2 * buffer.len());
        }
        buffer.clear();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn client_that_stops_reading_is_disconnected() {
        let (_client, client_side) = duplex(8);
        let (mut owner, link) = duplex(64);
        let (_stop, stopping) = watch::channel(false);
        owner.write_all(&[0; 64]).await.unwrap();
        let start = Instant::now();
        tunnel(client_side, link, LinkEnd::default(), stopping).await;
        assert_eq!(start.elapsed().as_secs(), CLIENT_WRITE_TIMEOUT.as_secs() + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn input_is_forwarded_after_a_write_to_the_client_fails() {
        let (mut client, client_side) = duplex(1024);
        let (mut owner, link) = duplex(8);
        let (_stop, stopping) = watch::channel(false);
        client.write_all(&[1; 1024]).await.unwrap();
        drop(client);
        owner.write_all(b"event").await.unwrap();
        let mut received = Vec::new();
        let forward = tunnel(client_side, link, LinkEnd::default(), stopping);
        let ((), read) = tokio::join!(forward, owner.read_to_end(&mut received));
        assert_eq!(read.unwrap(), 1024);
    }

    #[tokio::test]
    async fn outstanding_replies_arrive_after_shutdown_begins() {
        let (mut client, client_side) = duplex(64);
        let (mut owner, link) = duplex(64);
        tokio::spawn(tunnel(client_side, link, LinkEnd::default(), watch::channel(true).1));
        assert_eq!(owner.read(&mut [0]).await.unwrap(), 0);
        owner.write_all(b"reply").await.unwrap();
        drop(owner);
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "reply");
    }
}
