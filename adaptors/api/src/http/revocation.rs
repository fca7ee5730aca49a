//! Ends an HTTP request as soon as its login is revoked or expires.
//!
//! The server runs every request in [`until_revoked`], and its authenticator reports each login to
//! [`watch_login`]. A route therefore needs no code of its own, however long it waits.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use framegate_broker::{Broker, Delivery, Name, Principal, Revocation, SentLease};
use futures_util::future::BoxFuture;
use http_body::Frame;
use tokio::sync::watch;
use tokio::task::{unconstrained, yield_now};

use super::leases::ResponseLeases;
use super::link_leases::LinkLeases;
use super::problem::problem_with_reason;
use super::sse::response::AcksOnWrite;
use super::timeout::extend_timeout;
use crate::connections::wait_for_expiry;

/// How much longer than its timeout a request may wait for the removal of its messages to be stored.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(128);

tokio::task_local! {
    static REQUEST: RefCell<WatchedRequest>;
}

#[derive(Default)]
struct WatchedRequest {
    login: Option<WatchedLogin>,
    /// Whether the route has called [`begin_removal`].
    is_removing: bool,
    leases: Option<ResponseLeases>,
}

struct WatchedLogin {
    principal: Principal,
    vhost: Name,
    changes: Option<watch::Receiver<()>>,
    /// Created by the first poll, when the route has usually selected its vhost.
    revoked: Option<BoxFuture<'static, Revocation>>,
}

impl WatchedLogin {
    /// Must not be called again after it has returned a revocation.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Revocation> {
        let Self { principal, vhost, changes, revoked } = self;
        // Unconstrained, because a task that has used up its budget would otherwise miss a change.
        let start = || -> BoxFuture<'static, Revocation> {
            Box::pin(unconstrained(wait_for_revocation(principal.clone(), vhost.clone(), changes.clone())))
        };
        revoked.get_or_insert_with(start).as_mut().poll(cx)
    }
}

async fn wait_for_revocation(
    principal: Principal,
    vhost: Name,
    changes: Option<watch::Receiver<()>>,
) -> Revocation {
    let revoked = async {
        // The route itself reports a vhost that did not exist to begin with.
        let is_missing = match principal.revocation(&vhost) {
            Some(Revocation::VhostDeleted) => true,
            Some(revocation) => return revocation,
            None => false,
        };
        let Some(mut changes) = changes else { return pending().await };
        while changes.changed().await.is_ok() {
            match principal.revocation(&vhost) {
                Some(Revocation::VhostDeleted) if is_missing => {}
                Some(revocation) => return revocation,
                None => {}
            }
        }
        pending().await
    };
    let Some(at_ms) = principal.expires_at_ms() else { return revoked.await };
    tokio::select! {
        revocation = revoked => revocation,
        () = wait_for_expiry(at_ms) => Revocation::Expired,
    }
}

/// Runs a request handler, and drops it if the login that it [reports](watch_login) ends first.
///
/// The response is then 401. A body that is still being streamed at that time is aborted. Neither applies
/// after [`begin_removal`].
pub fn until_revoked(mut handler: impl Future<Output = Response> + Unpin) -> impl Future<Output = Response> {
    let guarded = poll_fn(move |cx| {
        // The first check keeps a revoked request from acting. The second withholds a response that was
        // produced after a concurrent revocation.
        if let Poll::Ready(revocation) = poll_login(cx) {
            return Poll::Ready(refusal(revocation));
        }
        let response = Pin::new(&mut handler).poll(cx);
        match poll_login(cx) {
            Poll::Ready(revocation) => Poll::Ready(refusal(revocation)),
            Poll::Pending => response.map(watch_body),
        }
    });
    REQUEST.scope(RefCell::default(), guarded)
}

fn poll_login(cx: &mut Context<'_>) -> Poll<Revocation> {
    REQUEST.with(|request| request.borrow_mut().login.as_mut().map_or(Poll::Pending, |login| login.poll(cx)))
}

/// Passes the login on to a body that is streamed, and the leases to any body. Marks a response that carries removed
/// messages.
fn watch_body(mut response: Response) -> Response {
    let WatchedRequest { login, is_removing, leases } = REQUEST.with(RefCell::take);
    if is_removing {
        response.extensions_mut().insert(AcksOnWrite);
    }
    if let Some(login) = login.filter(|_| response.body().size_hint().exact().is_none()) {
        response = response.map(|body| Body::new(WatchedBody(Some((body, login)))));
    }
    match leases {
        Some(leases) => leases.attach(response),
        None => response,
    }
}

fn refusal(revocation: Revocation) -> Response {
    let reason = match revocation {
        Revocation::Expired => "token_expired",
        Revocation::TokenRevoked => "token_revoked",
        Revocation::LoginRequired => "missing",
        _ => "invalid",
    };
    let detail = revocation.to_string();
    let mut response = problem_with_reason(StatusCode::UNAUTHORIZED, "unauthorized", &detail, Some(reason));
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// Ties the current request to a login. `changes` is from [`Authenticator::changes`](crate::Authenticator).
///
/// `vhost` applies until the route calls [`Client::check_vhost`](crate::Client::check_vhost) with another.
pub fn watch_login(principal: &Principal, vhost: &Name, changes: Option<watch::Receiver<()>>) {
    update(|login| {
        *login =
            Some(WatchedLogin { principal: principal.clone(), vhost: vhost.clone(), changes, revoked: None });
    });
}

/// Lets the current request finish even if its login ends, as when users change their own password.
pub fn unwatch_login() {
    update(|login| *login = None);
}

/// Ties fetched messages to the response of the current request. If the request fails or is cancelled, or the server
/// aborts its response, those that are still leased are requeued without counting a delivery attempt. If a node
/// fails while it forwards the response, their expiry counts no attempt either.
///
/// A route calls this before its next `.await`. Only deliveries with a token are covered.
pub fn hold_for_response(broker: &Broker, deliveries: &[Delivery]) {
    if deliveries.is_empty() {
        return;
    }
    if let Some(link) = LinkLeases::current() {
        link.add(deliveries.iter().filter_map(|delivery| delivery.token.map(SentLease::Message)));
    }
    let _ = REQUEST.try_with(|request| {
        let mut request = request.borrow_mut();
        let leases = request.leases.get_or_insert_with(|| ResponseLeases::new(broker.clone()));
        leases.tokens.extend(deliveries.iter().filter_map(|delivery| delivery.token));
    });
}

/// Lets the current request finish even if its login ends or an operator closes it, and gives its client the whole
/// grace period of a stop. A route awaits this after it has leased the messages for its response, and before it
/// acknowledges them, because they are lost if it is cancelled later.
pub async fn begin_removal() {
    // The login is checked between two polls, so it was still valid after the messages had been fetched.
    yield_now().await;
    unwatch_login();
    let _ = REQUEST.try_with(|request| request.borrow_mut().is_removing = true);
    extend_timeout(REMOVAL_TIMEOUT);
}

/// Returns whether the current request has called [`begin_removal`].
pub(crate) fn is_removing() -> bool {
    REQUEST.try_with(|request| request.borrow().is_removing).unwrap_or(false)
}

/// Sets the vhost in which the login of the current request must keep its rights.
pub(super) fn watch_vhost(vhost: &Name) {
    update(|login| {
        if let Some(login) = login.as_mut().filter(|login| login.vhost != *vhost) {
            login.vhost = vhost.clone();
            login.revoked = None;
        }
    });
}

fn update(change: impl FnOnce(&mut Option<WatchedLogin>)) {
    // Outside a request there is nothing to watch.
    let _ = REQUEST.try_with(|request| change(&mut request.borrow_mut().login));
}

/// A streamed body, which fails when its login ends so that no client takes it for complete.
struct WatchedBody(Option<(Body, WatchedLogin)>);

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some((body, login)) = &mut self.0 else { return Poll::Ready(None) };
        let Poll::Ready(revocation) = login.poll(cx) else { return Pin::new(body).poll_frame(cx) };
        self.0 = None;
        Poll::Ready(Some(Err(axum::Error::new(revocation))))
    }
}
