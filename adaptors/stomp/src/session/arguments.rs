//! Declares queues with the arguments in the headers of `SEND` and `SUBSCRIBE`.

use std::collections::BTreeSet;

use framegate_adaptor_api::broker::{
    ArgumentError, BrokerError, DeclarationRules, Define, Name, QueueArgument, QueueSpec, QueueType, Reply,
    Request, RequestId,
};
use framegate_adaptor_api::{Outbound, ServerState};

use super::receipts::Status;
use crate::codec::{Headers, invalid};
use crate::destination::Destination;

/// The destinations that a connection remembers, each of at most 1 KiB.
const DESTINATIONS_MAX: usize = 32;

pub(super) fn has_queue_arguments(headers: &Headers) -> bool {
    headers.iter().any(|(name, _)| name.starts_with("x-") && QueueArgument::find(name).is_some())
}

pub(super) fn durable(headers: &Headers) -> Result<Option<bool>, String> {
    Ok(headers.flag("durable")?.or(headers.flag("persistent")?))
}

/// Describes the queue of a `/queue/` destination.
pub(super) fn queue_spec(name: Name, durable: Option<bool>, headers: &Headers) -> Result<QueueSpec, String> {
    Ok(QueueSpec {
        name,
        durable: durable.unwrap_or(true),
        auto_delete: headers.flag("auto-delete")?.unwrap_or(false),
        exclusive: headers.flag("exclusive")?.unwrap_or(false),
        ..QueueSpec::default()
    })
}

/// Builds the declarations of one vhost.
#[derive(Clone, Copy)]
pub(super) struct Declarations<'a> {
    pub(super) state: &'a ServerState,
    pub(super) vhost: &'a Name,
}

impl Declarations<'_> {
    /// Returns the declaration of `spec` with the queue arguments among the headers.
    pub(super) fn declare(self, spec: QueueSpec, headers: &Headers) -> Result<Define, String> {
        let arguments = headers.iter().filter_map(|(name, text)| {
            Some((name.to_owned(), QueueArgument::find(name)?.value_of_text(text)))
        });
        let mut warn = |name: &str, reason: &'static str| self.state.warn_ignored(crate::NAME, name, reason);
        let rules = DeclarationRules::standard(self.state.default_queue_type(self.vhost));
        rules.parse(spec, arguments.collect(), &mut warn).map_err(|error| match error {
            ArgumentError::Value(argument) => {
                let name = argument.name();
                let expected = argument.kind().expected();
                invalid(name, headers.get(name).unwrap_or_default(), format_args!("expected {expected}"))
            }
            other => other.to_string(),
        })
    }

    pub(super) fn is_stream(self, name: &Name) -> bool {
        self.state.is_declared_stream(self.vhost, name)
    }
}

/// Creates the missing queue of a `SEND`, if it must differ from the one that the publish would create. The
/// session reads nothing meanwhile.
///
/// It looks the queue up first, because an existing one is used whatever the headers and the user's
/// configure permission.
#[derive(Default)]
pub(super) struct SendDeclaration {
    request: Option<RequestId>,
    /// What to declare if the lookup in progress finds no queue.
    declaration: Option<Result<Define, String>>,
    /// Recent destinations, whose queues have the vhost's default type or existed already.
    prepared: BTreeSet<String>,
}

impl SendDeclaration {
    pub(super) fn request(&self) -> Option<RequestId> {
        self.request
    }

    /// Returns whether it has made a request.
    pub(super) fn start(
        &mut self,
        id: RequestId,
        headers: &Headers,
        declarations: Declarations<'_>,
        out: &mut Outbound,
    ) -> Result<bool, String> {
        let text = headers.require("destination")?;
        let has_flags =
            headers.iter().any(|(name, _)| matches!(name, "durable" | "auto-delete" | "exclusive"));
        let is_plain = !has_flags && !has_queue_arguments(headers);
        let may_be_queue = text.starts_with("/queue/") || !text.starts_with('/');
        if !may_be_queue || (is_plain && self.prepared.contains(text)) {
            return Ok(false);
        }
        let Destination::Queue(name) = Destination::parse(text)? else { return Ok(false) };
        if self.prepared.len() == DESTINATIONS_MAX {
            self.prepared.clear();
        }
        self.prepared.insert(text.to_owned());
        if is_plain && declarations.state.default_queue_type(declarations.vhost) == QueueType::Classic {
            return Ok(false);
        }
        out.request(id, Request::Define(Define::QueuePassive(name.clone())));
        // `persistent` describes the message. RabbitMQ also applies it to the queue, which loses later messages.
        let spec = headers.flag("durable").and_then(|durable| queue_spec(name, durable, headers));
        self.declaration = Some(spec.and_then(|spec| declarations.declare(spec, headers)));
        self.request = Some(id);
        Ok(true)
    }

    /// Handles the reply to the request `id`, and returns the state of the declaration.
    pub(super) fn advance(
        &mut self,
        id: RequestId,
        result: Result<Reply, BrokerError>,
        out: &mut Outbound,
    ) -> Status {
        self.request = None;
        match (self.declaration.take(), result) {
            (Some(Ok(define)), Err(BrokerError::NotFound { .. })) => {
                out.request(id, Request::Define(define));
                self.request = Some(id);
                Status::Pending
            }
            (Some(Err(message)), Err(BrokerError::NotFound { .. })) => Status::Failed(message),
            // Another client was faster, or the name is a stream's. After any other lookup, the publish decides.
            (None, Ok(_) | Err(BrokerError::Inequivalent { .. })) | (Some(_), _) => Status::Done,
            (None, Err(error)) => Status::Failed(error.to_string()),
        }
    }
}
