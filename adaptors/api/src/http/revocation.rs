//! Ends an HTTP request as soon as its login is revoked or expires.
//!
//! The server runs every request in [`until_revoked`], and its authenticator reports each login to
//! [`watch_login`]. A route therefore needs no code of its own, however long it waits.

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use framegate_broker::{Name, Principal, Revocation};
use futures_util::future::BoxFuture;
use http_body::Frame;
use tokio::sync::watch;
use tokio::task::unconstrained;

use super::problem::problem_with_reason;
use super::sse::{AcksOnWrite, is_event_stream};
use crate::connections::wait_for_expiry;

tokio::task_local! {
    static LOGIN: RefCell<Option<WatchedLogin>>;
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
/// The response is then 401. A body that is still being streamed at that time is aborted, unless it is the
/// batch of a poll with automatic acks.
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
    LOGIN.scope(RefCell::default(), guarded)
}

fn poll_login(cx: &mut Context<'_>) -> Poll<Revocation> {
    LOGIN.with(|login| login.borrow_mut().as_mut().map_or(Poll::Pending, |login| login.poll(cx)))
}

/// Passes the login on to a body that is streamed, unless it is a batch that has already been acknowledged.
fn watch_body(response: Response) -> Response {
    let is_streamed = response.body().size_hint().exact().is_none();
    let is_acknowledged =
        || response.extensions().get::<AcksOnWrite>().is_some() && !is_event_stream(response.headers());
    match (is_streamed && !is_acknowledged()).then(|| LOGIN.with(RefCell::take)).flatten() {
        Some(login) => response.map(|body| Body::new(WatchedBody(Some((body, login))))),
        None => response,
    }
}

fn refusal(revocation: Revocation) -> Response {
    let reason = match revocation {
        Revocation::Expired => "token_expired",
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

/// Sets the vhost in which the login of the current request must keep its rights.
pub(super) fn watch_vhost(vhost: &Name) {
    update(|login| {
        if let Some(login) = login.as_mut().filter(|login| login.vhost != *vhost) {
            (login.vhost, login.revoked) = (vhost.clone(), None);
        }
    });
}

fn update(change: impl FnOnce(&mut Option<WatchedLogin>)) {
    // Outside a request there is nothing to watch.
    let _ = LOGIN.try_with(|login| change(&mut login.borrow_mut()));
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
