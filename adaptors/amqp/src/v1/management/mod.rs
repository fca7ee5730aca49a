//! Answers the requests on the `/management` link, with which RabbitMQ's clients declare queues, exchanges and bindings.
//!
//! A request has its path in `to` and its method in `subject`. The response has its status in `subject`.

mod bindings;
mod request;
mod response;

use bytes::{Bytes, BytesMut};
use framegate_adaptor_api::Outbound;
use framegate_broker::{BindingSpec, BrokerError, Define, Name, Query, Reply, Request};

use self::bindings::Selector;
use self::request::Refusal;
use self::response::Response;
use super::codec::{Item, Writer, descriptor};
use super::context::{Awaited, Context};
use super::error::Error;
use super::message::Sections;
use crate::failure::as_queue;
use crate::session::REPLY_PREFIX;

/// What a request does next.
pub(super) enum Progress {
    Await(Awaited),
    Done(Response),
}

impl From<Define> for Progress {
    fn from(define: Define) -> Self {
        Self::Await(Request::Define(define).into())
    }
}

impl From<Query> for Progress {
    fn from(query: Query) -> Self {
        Self::Await(Request::Query(query).into())
    }
}

/// The broker's reply that a request waits for.
enum Stage {
    Finished,
    /// A lookup precedes a declaration, because the status tells whether the queue is new.
    FindDeclared(Box<Define>, Name),
    Declare {
        status: u16,
        name: Name,
    },
    GetQueue(Name),
    GetStream(Name),
    DeleteQueue(Name),
    DeleteStream,
    Purge,
    ListBindings(Selector),
    /// The lookup of the binding with these arguments.
    FindBinding(Selector, String),
    Bind,
    /// A request whose success has no body. A missing object counts as success.
    Remove,
    Plain,
}

/// A request in progress.
pub(super) struct Call {
    /// The encoded `message-id`.
    id: Box<[u8]>,
    stage: Stage,
}

impl Call {
    pub(super) fn start(
        payload: &[u8],
        context: &Context,
        out: &mut Outbound,
    ) -> Result<(Self, Progress), Error> {
        let sections = Sections::parse(payload)?;
        let (stage, progress) = match request::parse(&sections, context, out) {
            Ok(first_step) => first_step,
            Err(Refusal::Invalid(response)) => (Stage::Finished, Progress::Done(response)),
            Err(Refusal::Forbidden(error)) => return Err(context.error(error)),
        };
        Ok((Self { id: sections.properties.message_id.encoded.into(), stage }, progress))
    }

    /// Takes the next step with the broker's reply. As in RabbitMQ, a missing permission ends the session.
    pub(super) fn advance(
        &mut self,
        result: Result<Reply, BrokerError>,
        context: &Context,
    ) -> Result<Progress, Error> {
        let vhost = &context.vhost;
        let response = match (std::mem::replace(&mut self.stage, Stage::Finished), result) {
            (Stage::FindDeclared(define, name), result) => {
                self.stage = Stage::Declare { status: if result.is_ok() { 200 } else { 201 }, name };
                return Ok((*define).into());
            }
            (Stage::GetQueue(name), Err(BrokerError::NotFound { .. })) => {
                self.stage = Stage::GetStream(name.clone());
                return Ok(Query::Topic(name).into());
            }
            // Any connection may check whether the requester behind a reply address is still there.
            (Stage::GetQueue(name), Err(BrokerError::Locked { .. })) if name.starts_with(REPLY_PREFIX) => {
                Response::reply_queue(&name, vhost)
            }
            // The user may see a queue of this name, and learns only that there is none.
            (Stage::GetStream(name), Err(BrokerError::Forbidden { .. } | BrokerError::NotFound { .. })) => {
                Response::text(404, format!("no queue '{name}' in vhost '{vhost}'"))
            }
            (Stage::DeleteQueue(name), Err(BrokerError::NotFound { .. })) => {
                self.stage = Stage::DeleteStream;
                return Ok(Define::DeleteTopic(name).into());
            }
            (_, Err(error @ BrokerError::Forbidden { .. })) => return Err(context.error(error)),
            (Stage::Declare { status, .. }, Ok(reply)) => Response::queue(status, &reply, vhost),
            (Stage::Declare { name, .. }, Err(error)) => Response::failure(as_queue(error, &name), vhost),
            (Stage::GetQueue(_) | Stage::GetStream(_), Ok(reply)) => Response::queue(200, &reply, vhost),
            (Stage::DeleteStream, Err(BrokerError::NotFound { .. })) => Response::removed(&Reply::Done),
            (Stage::DeleteQueue(_) | Stage::DeleteStream | Stage::Purge, Ok(reply)) => {
                Response::removed(&reply)
            }
            (Stage::ListBindings(selector), Ok(Reply::Bindings(all))) => {
                Response::Bindings(selector.select(all).collect())
            }
            (Stage::FindBinding(selector, digest), Ok(Reply::Bindings(all))) => {
                match selector.select(all).find(|binding| bindings::digest(&binding.arguments) == digest) {
                    Some(found) => {
                        self.stage = Stage::Remove;
                        let spec = BindingSpec { arguments: found.arguments, ..selector.into_spec() };
                        return Ok(Define::Unbind(spec).into());
                    }
                    None => Response::Empty,
                }
            }
            (Stage::Remove | Stage::FindBinding(..), Err(BrokerError::NotFound { .. })) => Response::Empty,
            (Stage::Bind, Err(error @ BrokerError::NotFound { .. })) => {
                Response::text(400, context.error(error).description)
            }
            (_, Err(error)) => Response::failure(error, vhost),
            (_, Ok(_)) => Response::Empty,
        };
        Ok(Progress::Done(response))
    }

    /// Returns the message that carries a response.
    pub(super) fn encode(&self, response: &Response) -> Bytes {
        let mut out = BytesMut::new();
        let mut sections = Writer::new(&mut out);
        sections.described(descriptor::PROPERTIES).list(|fields| {
            fields.null().null().null().string(&response.status().to_string()).null();
            fields.copy(Item { encoded: &self.id, ..Item::default() });
        });
        sections.described(descriptor::APPLICATION_PROPERTIES).map(|map| {
            map.string("http:response").string("1.1");
        });
        response.put_body(sections.described(descriptor::VALUE));
        out.freeze()
    }
}
