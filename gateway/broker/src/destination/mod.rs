//! Resolves the destinations of requests, and authorizes them.
//!
//! The shard accepts a client's publish, request or subscription only as a [`RoutedPublish`], an
//! [`Authorized`] value or an [`AuthorizedSubscribe`]. Only this module can build these types, so a new entry
//! point cannot skip its checks.
//!
//! Job requests and settlements by token are the exceptions. They carry their principal to the shard, which
//! alone can resolve a job id (`shard::job::authorize`) or a token to its queue.

mod creation;
mod forwarding;
mod identity;
mod publish;
mod repeat;
mod request;
mod route;
mod session;
mod subscription;
mod timing;
mod validation;

use std::ops::Deref;

pub(crate) use creation::{Creation, Usage, check_reader_creation, new_queue};
pub(crate) use forwarding::Forwarding;
pub(crate) use identity::identify_jobs;
pub(crate) use publish::{Address, RoutedPublish, check_kept_route, resolve_external, resolve_publish};
pub(crate) use repeat::RepeatedRoute;
pub(crate) use request::{
    authorize, authorize_erasure, authorize_removal, check_without_arguments, filter_error, filter_list,
};
pub(crate) use route::{authorize_route_task, check_route_endpoint};
pub(crate) use session::{authorize_session, check_retained, retain};
pub(crate) use subscription::AuthorizedSubscribe;
pub(crate) use validation::{Validation, Verdicts};

/// A request that has passed the permission checks.
#[derive(Debug, Clone)]
pub(crate) struct Authorized<T>(T);

impl<T> Authorized<T> {
    #[cfg(test)]
    pub(crate) fn unchecked(request: T) -> Self {
        Self(request)
    }

    pub(crate) fn into_inner(self) -> T {
        self.0
    }
}

impl<T> Deref for Authorized<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
