//! Tells a protocol's task when the routes of all listeners have been built.

use tokio::sync::watch;

/// The start of one shard. Get it with [`ServerState::get`](crate::ServerState::get).
#[derive(Default)]
pub struct Startup(watch::Sender<bool>);

impl Startup {
    /// Marks the routes as built.
    pub fn finish(&self) {
        self.0.send_replace(true);
    }

    /// Returns a future that completes once the routes are built, or the shard is gone.
    pub fn finished(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_finished = self.0.subscribe();
        async move { drop(is_finished.wait_for(|is_finished| *is_finished).await) }
    }
}
