//! Copies bytes between a client and a link, the connection to the node that owns the client's shard.

use std::io;
use std::pin::pin;
use std::time::Duration;

use framegate_adaptor_api::sharding::Linger;
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, sink, split};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use super::Link;
use super::cork::Cork;
use crate::listeners::Io;
use crate::shutdown::until_signalled;

/// A buffer starts small, because most connections are idle, and doubles whenever a read fills it.
const BUFFER_BYTES_MIN: usize = 2 * 1024;
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// How long a write to the client may block. Meanwhile, the tunnel cannot notice that the link has closed.
const CLIENT_WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs until the owner closes the link. At `stopping`, the owner sees the end of the client's input, so it
/// sends its outstanding replies and closes.
pub(crate) fn tunnel(
    client: impl Io,
    link: impl Io,
    stopping: watch::Receiver<bool>,
) -> impl Future<Output = ()> {
    run(client, link, Cork::default(), stopping)
}

impl Link {
    /// Like [`tunnel`], and corks the link for the last input of a client that has left.
    pub(crate) fn tunnel(
        &mut self,
        client: impl Io,
        stopping: watch::Receiver<bool>,
    ) -> impl Future<Output = ()> {
        run(client, &mut self.io, self.cork.clone(), stopping)
    }
}

/// The direction of a copy.
enum Towards<'a> {
    Owner(&'a Cork),
    Client(&'a mut Linger),
}

async fn run(client: impl Io, link: impl Io, cork: Cork, mut stopping: watch::Receiver<bool>) {
    let ((mut from_client, mut to_client), (mut from_owner, mut to_owner)) = (split(client), split(link));
    let input = async {
        // No write timeout: under flow control, the owner may stop reading from a publisher indefinitely.
        until_signalled(
            &mut stopping,
            pin!(copy(&mut from_client, &mut to_owner, Duration::MAX, Towards::Owner(&cork))),
        )
        .await;
        let _ = to_owner.shutdown().await;
        std::future::pending::<()>().await;
    };
    let mut linger = Linger::new(Instant::now());
    tokio::select! {
        _ = copy(&mut from_owner, &mut to_client, CLIENT_WRITE_TIMEOUT, Towards::Client(&mut linger)) => {}
        () = input => {}
    }
    let discard_input = async {
        to_client.shutdown().await?;
        to_owner.shutdown().await.ok();
        tokio::io::copy(&mut from_client, &mut sink()).await
    };
    let _ = timeout_at(linger.deadline(Instant::now()), discard_input).await;
}

async fn copy(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    write_timeout: Duration,
    mut towards: Towards<'_>,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES_MIN);
    while from.read_buf(&mut buffer).await? > 0 {
        let mut is_last = false;
        if let Towards::Owner(cork) = &towards
            && read_available(from, &mut buffer)
        {
            is_last = true;
            cork.set();
        }
        let write = async {
            to.write_all(&buffer).await?;
            to.flush().await
        };
        timeout(write_timeout, write).await??;
        if is_last {
            break;
        }
        if let Towards::Client(linger) = &mut towards {
            linger.add(buffer.len(), Instant::now());
        }
        if buffer.len() == buffer.capacity() && buffer.len() < BUFFER_BYTES_MAX {
            buffer = Vec::with_capacity(2 * buffer.len());
        }
        buffer.clear();
    }
    Ok(())
}

/// Appends the input that has already arrived, up to the buffer's limit. Returns whether the input ends there.
fn read_available(from: &mut (impl AsyncRead + Unpin), buffer: &mut Vec<u8>) -> bool {
    while buffer.len() < BUFFER_BYTES_MAX {
        match from.read_buf(buffer).now_or_never() {
            None => break,
            Some(Ok(0) | Err(_)) => return true,
            Some(Ok(_)) => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn client_that_stops_reading_is_disconnected() {
        let ((_client, client_side), (mut owner, link)) = (duplex(8), duplex(64));
        let (_stop, stopping) = watch::channel(false);
        owner.write_all(&[0; 64]).await.unwrap();
        let start = Instant::now();
        tunnel(client_side, link, stopping).await;
        assert_eq!(start.elapsed().as_secs(), CLIENT_WRITE_TIMEOUT.as_secs() + 1);
    }

    #[tokio::test]
    async fn outstanding_replies_arrive_after_shutdown_begins() {
        let ((mut client, client_side), (mut owner, link)) = (duplex(64), duplex(64));
        tokio::spawn(tunnel(client_side, link, watch::channel(true).1));
        assert_eq!(owner.read(&mut [0]).await.unwrap(), 0);
        owner.write_all(b"reply").await.unwrap();
        drop(owner);
        let mut received = String::new();
        client.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "reply");
    }
}
