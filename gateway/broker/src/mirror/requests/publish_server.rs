//! The owner's side of publishes without a connection.
//!
//! Each is an ordinary [call](Broker::call), so it gets the same result as on the owner. All calls run on the
//! channel's task, and the results that one write of the log completes leave in one message.

use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::call::Call;
use super::encoding::encode;
use super::message::{PublishBatch, PublishResult, PublisherLogin, ToMirror};
use crate::access::Principal;
use crate::handle::Broker;
use crate::mirror::principals::Principals;
use crate::shared::mailbox;
use crate::types::ids::{ConnectionId, RequestId};
use crate::types::name::Name;

/// After this time without a result, the node may send its next batch, so that slow publishes delay no others.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(5);

/// Takes the `users_version` of an [attempt](super::attempt_publish), and returns `None` if the owner's version differs.
/// The receiver is held while the publishes run, so that a graceful stop can wait for them.
pub type AdmitPublishes<'a> = &'a (dyn Fn(u64) -> Option<watch::Receiver<bool>> + Sync + 'a);

/// What the publishes of one login in one batch share.
struct Publisher {
    principal: Principal,
    vhost: Name,
    _tracked: watch::Receiver<bool>,
}

/// Serves the batches of one node until the channel ends.
pub(super) async fn serve(
    broker: &Broker,
    admit: AdmitPublishes<'_>,
    draining: watch::Receiver<bool>,
    mut batches: mailbox::Receiver<PublishBatch>,
    outgoing: mpsc::Sender<Bytes>,
) {
    let _ = outgoing.send(encode(ConnectionId(0), &ToMirror::Admitted)).await;
    if run_batches(broker, admit, draining, &mut batches, &outgoing).await.is_some() {
        // The channel may close before the next batch arrives, so the node gets the response in advance.
        let _ = outgoing.send(encode(ConnectionId(0), &ToMirror::Deferred)).await;
        while batches.recv().await.is_some() {}
    }
}

/// Runs until the shard is draining and all results have been sent. Returns `None` if the channel ends first.
async fn run_batches(
    broker: &Broker,
    admit: AdmitPublishes<'_>,
    mut draining: watch::Receiver<bool>,
    batches: &mut mailbox::Receiver<PublishBatch>,
    outgoing: &mpsc::Sender<Bytes>,
) -> Option<()> {
    let mut draining = pin!(async move { drop(draining.wait_for(|is_draining| *is_draining).await) });
    let mut principals = Principals::default();
    let mut running = FuturesUnordered::new();
    let mut results = Vec::new();
    let mut deadline = pin!(sleep(RESPONSE_DELAY_MAX));
    let mut owes_response = false;
    let mut must_respond = false;
    loop {
        tokio::select! {
            biased;
            batch = batches.recv() => {
                for (login, calls) in batch? {
                    let publisher = log_in(broker, admit, &mut principals, login);
                    for (id, call) in calls {
                        running.push(publish(broker, publisher.clone(), id, call));
                    }
                }
                deadline.as_mut().reset(Instant::now() + RESPONSE_DELAY_MAX);
                owes_response = true;
            }
            Some(result) = running.next() => {
                results.push(result);
                must_respond = true;
            }
            () = &mut deadline, if owes_response && !must_respond => must_respond = true,
            Ok(permit) = outgoing.reserve(), if must_respond => {
                permit.send(encode(ConnectionId(0), &ToMirror::Results(mem::take(&mut results))));
                owes_response = false;
                must_respond = false;
            }
            () = &mut draining, if running.is_empty() && results.is_empty() => return Some(()),
        }
    }
}

fn is_stopping(broker: &Broker) -> bool {
    broker.shared().stopping.load(Ordering::Acquire)
}

/// Returns `None` if the login's publishes must be ignored. Behind a closed fence, the owner's users may be outdated.
fn log_in(
    broker: &Broker,
    admit: AdmitPublishes<'_>,
    principals: &mut Principals,
    login: PublisherLogin,
) -> Option<Arc<Publisher>> {
    if !broker.fence().is_open() {
        return None;
    }
    let tracked = admit(login.users_version)?;
    let mut principal = principals.decode(login.principal)?;
    if let Some(protocol) = login.protocol {
        principal = principal.with_protocol(protocol);
    }
    Some(Arc::new(Publisher { principal, vhost: login.vhost, _tracked: tracked }))
}

async fn publish(
    broker: &Broker,
    publisher: Option<Arc<Publisher>>,
    id: RequestId,
    call: Call,
) -> PublishResult {
    let Some(publisher) = publisher.filter(|_| !is_stopping(broker)) else {
        return PublishResult::ignored(id);
    };
    let Ok(request) = call.into_request(&|_| None) else { return PublishResult::ignored(id) };
    PublishResult { id, reply: Some(broker.call(&publisher.principal, &publisher.vhost, request).await) }
}
