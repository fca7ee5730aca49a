//! Declares queues with the arguments in the headers of `SEND` and `SUBSCRIBE`.

use framegate_adaptor_api::broker::{
    ArgumentError, BrokerError, DeclarationRules, Define, Name, QueueArgument, QueueSpec, QueueType, Reply,
    Request, RequestId,
};
use framegate_adaptor_api::{Outbound, ServerState};

use super::receipts::Status;
use crate::codec::{Headers, invalid};

pub(super) fn has_queue_arguments(headers: &Headers) -> bool {
    headers.iter().any(|(name, _)| name.starts_with("x-") && QueueArgument::find(name).is_some())
}

/// Returns the declaration of `spec` with the queue arguments among the headers.
pub(super) fn declare(spec: QueueSpec, headers: &Headers, state: &ServerState) -> Result<Define, String> {
    let arguments = headers
        .iter()
        .filter_map(|(name, text)| Some((name.to_owned(), QueueArgument::find(name)?.value_of_text(text))));
    let mut warn = |name: &str, reason: &'static str| state.warn_ignored(crate::NAME, name, reason);
    let define = DeclarationRules::standard(QueueType::Classic).parse(spec, arguments.collect(), &mut warn);
    define.map_err(|error| match error {
        ArgumentError::Value(argument) => {
            let (name, expected) = (argument.name(), argument.kind().expected());
            invalid(name, headers.get(name).unwrap_or_default(), format_args!("expected {expected}"))
        }
        other => other.to_string(),
    })
}

/// Like [`declare`], for the queue of a subscription.
pub(super) fn with_arguments(
    spec: QueueSpec,
    headers: &Headers,
    state: &ServerState,
) -> Result<QueueSpec, String> {
    let define = declare(spec, headers, state)?;
    match (define.declared_topic(), define) {
        (None, Define::Queue(spec)) => Ok(spec),
        _ => Err(invalid("x-queue-type", "stream", "a subscription needs a classic or quorum queue")),
    }
}

/// Creates the missing queue of a `SEND` that has queue arguments. The session reads nothing meanwhile.
///
/// It looks the queue up first, because an existing one is used whatever the headers and the user's
/// configure permission.
#[derive(Default)]
pub(super) struct SendDeclaration {
    request: Option<RequestId>,
    /// What to declare if the lookup in progress finds no queue.
    declaration: Option<Result<Define, String>>,
}

impl SendDeclaration {
    pub(super) fn request(&self) -> Option<RequestId> {
        self.request
    }

    pub(super) fn start(
        &mut self,
        id: RequestId,
        name: Name,
        headers: &Headers,
        state: &ServerState,
        out: &mut Outbound,
    ) {
        out.request(id, Request::Define(Define::QueuePassive(name.clone())));
        let spec = QueueSpec { name, durable: true, ..QueueSpec::default() };
        *self = Self { request: Some(id), declaration: Some(declare(spec, headers, state)) };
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
