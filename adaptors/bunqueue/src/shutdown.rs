//! The server's shutdown signal.

use tokio::sync::watch;

/// Completes when shutdown begins or the signal's sender is dropped.
pub(crate) async fn stopped(mut stopping: watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}
