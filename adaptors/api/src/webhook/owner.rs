//! Authorization of stored webhooks, whose owner may have lost a permission since creating them.

use std::sync::Arc;
use std::time::Duration;

use framegate_broker::Principal;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::HttpContext;
use crate::owner::Owner;
use crate::time::now_ms;

/// How often owners are checked without a notification, which an expiring token does not send.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns whether a user or token named `owner` still exists and satisfies `is_allowed`.
///
/// If not, the caller must pause the webhook but keep it and its events. The result is always true if the
/// authenticator cannot look up users.
pub fn owner_is_authorized(
    context: &HttpContext,
    owner: &str,
    is_allowed: impl Fn(&Principal) -> bool,
) -> bool {
    Owner::named(owner, None).is_authorized(context, &is_allowed)
}

/// Waits until owners should be checked again. Cancel-safe.
///
/// `changes` is from [`Authenticator::changes`](crate::Authenticator::changes).
pub async fn owners_changed(changes: &mut Option<watch::Receiver<()>>) {
    let Some(receiver) = changes else { return sleep(RECHECK_INTERVAL).await };
    if let Ok(Err(_closed)) = timeout(RECHECK_INTERVAL, receiver.changed()).await {
        *changes = None;
    }
}

/// Follows [`Owner::is_authorized`] for one webhook. Cheap to clone.
#[derive(Clone)]
pub struct OwnerAccess {
    context: Arc<HttpContext>,
    owner: Arc<Owner>,
    /// Names the webhook in the log.
    label: Arc<str>,
    is_allowed: Arc<dyn Fn(&Principal) -> bool + Send + Sync>,
}

impl OwnerAccess {
    /// Requires a user or token named `owner` that satisfies `is_allowed`. The log calls the webhook `label`.
    pub fn new(
        context: &HttpContext,
        owner: &str,
        label: &str,
        is_allowed: impl Fn(&Principal) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self::of(context, &Owner::named(owner, None), label, is_allowed)
    }

    /// Like [`new`](Self::new), for a stored owner.
    pub fn of(
        context: &HttpContext,
        owner: &Owner,
        label: &str,
        is_allowed: impl Fn(&Principal) -> bool + Send + Sync + 'static,
    ) -> Self {
        let context = Arc::new(context.clone());
        let owner = Arc::new(owner.clone());
        Self { context, owner, label: label.into(), is_allowed: Arc::new(is_allowed) }
    }

    /// Returns whether the owner has access now.
    #[must_use]
    pub fn is_granted(&self) -> bool {
        self.owner.is_authorized(&self.context, &*self.is_allowed)
    }

    /// Waits until the owner has access, logging the suspension if there is one.
    pub async fn granted(&self) {
        if !self.is_granted() {
            let owner = self.owner.name();
            let label = &*self.label;
            let reason = if self.owner.grant_expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms()) {
                "its owner's JWT has expired; use a newer token to POST to its /enable, or to register it again"
            } else if self.owner.is_inherited(&self.context) {
                "its owner was deleted; the new owner of the name must POST to its /enable, or register it again"
            } else {
                "its owner lacks permission"
            };
            tracing::warn!(owner, "suspending {label}: {reason}");
            self.wait_for(true).await;
            tracing::info!(owner, "resuming {label}");
        }
    }

    /// Waits until the owner has no access. Cancel-safe.
    pub async fn revoked(&self) {
        self.wait_for(false).await;
    }

    /// Runs the future of `start` while the owner has access. It is dropped when access is lost, and a new one
    /// is started when access returns.
    pub async fn run<F: Future>(&self, mut start: impl FnMut() -> F) -> F::Output {
        loop {
            self.granted().await;
            tokio::select! {
                biased;
                () = self.revoked() => {}
                output = start() => return output,
            }
        }
    }

    async fn wait_for(&self, is_granted: bool) {
        let mut changes = self.context.authenticator.changes();
        while self.is_granted() != is_granted {
            owners_changed(&mut changes).await;
        }
    }
}
