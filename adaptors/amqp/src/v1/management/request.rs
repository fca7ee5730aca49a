//! Reads a management request, and returns its first step.

use bytes::BytesMut;
use framegate_adaptor_api::{Credentials, Outbound};
use framegate_broker::{BindTarget, BindingSpec, BrokerError, Define, ExchangeSpec, Name, Query, QueueSpec};
use framegate_management::identity::JWT_USER_PREFIX;

use super::bindings::Selector;
use super::response::Response;
use super::{Progress, Stage};
use crate::arguments::{ArgumentReader, declare_queue, exchange_kind, warn_once};
use crate::codec::{MethodId, Table};
use crate::headers::{self, ADAPTOR};
use crate::limits::AMQP10_ARGUMENTS_BYTES_MAX;
use crate::v1::address;
use crate::v1::codec::Value;
use crate::v1::context::{Awaited, Context};
use crate::v1::message::{Sections, to_table};

type Start = Result<(Stage, Progress), Refusal>;

/// Why a request has no first step.
pub(super) enum Refusal {
    Invalid(Response),
    Forbidden(BrokerError),
}

impl From<Response> for Refusal {
    fn from(response: Response) -> Self {
        Self::Invalid(response)
    }
}

pub(super) fn parse(request: &Sections<'_>, context: &Context, out: &mut Outbound) -> Start {
    let method = request.properties.subject.unwrap_or_default();
    let target = request.properties.to.unwrap_or_default();
    let body = request.body.first;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments = Vec::from_iter(path.splitn(5, '/'));
    Ok(match (method, &segments[..]) {
        ("PUT", ["", "queues", queue]) => put_queue(name_in(queue)?, body, context, out)?,
        ("GET", ["", "queues", queue]) => {
            let name = name_in(queue)?;
            // A passive declaration needs no permission on a reply address, but another's exclusive queue refuses it.
            let progress = match name.starts_with(crate::session::REPLY_PREFIX) {
                true => Define::QueuePassive(name.clone()).into(),
                false => Query::Queue(name.clone()).into(),
            };
            (Stage::GetQueue(name), progress)
        }
        ("DELETE", ["", "queues", queue]) => {
            let name = name_in(queue)?;
            (
                Stage::DeleteQueue(name.clone()),
                Define::DeleteQueue { name, if_unused: false, if_empty: false }.into(),
            )
        }
        ("DELETE", ["", "queues", queue, "messages"]) => {
            (Stage::Purge, Define::Purge(name_in(queue)?).into())
        }
        ("PUT", ["", "exchanges", exchange]) => put_exchange(name_in(exchange)?, body, context, out)?,
        ("DELETE", ["", "exchanges", exchange]) => {
            (Stage::Remove, Define::DeleteExchange { name: name_in(exchange)?, if_unused: false }.into())
        }
        ("POST", ["", "bindings"]) => (Stage::Bind, Define::Bind(binding(body, out)?).into()),
        ("GET", ["", "bindings"]) => {
            let (selector, _) = Selector::parse(query.split('&'))?;
            let query = selector.query();
            (Stage::ListBindings(selector), query.into())
        }
        ("DELETE", ["", "bindings", location]) => match Selector::parse(location.split(';'))? {
            (selector, "") => (Stage::Remove, Define::Unbind(selector.into_spec()).into()),
            (selector, digest) => {
                let query = selector.query();
                (Stage::FindBinding(selector, digest.to_owned()), query.into())
            }
        },
        ("PUT", ["", "auth", "tokens"]) => renew_token(body, context, out)?,
        _ => {
            return Err(Response::text(
                400,
                format!("the request {method:.20} {path:.200} is not supported"),
            )
            .into());
        }
    })
}

fn put_queue(name: Name, body: Value<'_>, context: &Context, out: &Outbound) -> Start {
    let reader = ArgumentReader { queue: &name, vhost: &context.vhost, method: MethodId::NONE };
    let spec = QueueSpec {
        name: name.clone(),
        durable: flag(body, "durable", true)?,
        exclusive: flag(body, "exclusive", false)?,
        auto_delete: flag(body, "auto_delete", false)?,
        ..QueueSpec::default()
    };
    let default_type = context.state().default_queue_type(&context.vhost);
    let encoded = arguments(body, Define::Queue(spec.clone()), out)?;
    let table = Table::parse(&encoded).unwrap_or_default();
    let define = declare_queue(reader, spec, default_type, &table, &mut warn_once(context.state()))
        .map_err(|failure| Response::text(409, failure.reason()))?;
    let lookup = if define.declared_topic().is_some() { Query::Topic } else { Query::Queue };
    Ok((Stage::FindDeclared(Box::new(define), name.clone()), lookup(name).into()))
}

fn put_exchange(name: Name, body: Value<'_>, context: &Context, out: &Outbound) -> Start {
    // A deletion needs the same permission as a declaration, whose type is not known yet.
    let encoded = arguments(body, Define::DeleteExchange { name: name.clone(), if_unused: false }, out)?;
    let table = Table::parse(&encoded).unwrap_or_default();
    let type_name = text(body, "type")?.unwrap_or("direct");
    let (kind, alternate) =
        exchange_kind(type_name, &table, &context.vhost, MethodId::NONE, &mut warn_once(context.state()))
            .map_err(|failure| Response::text(400, failure.reason()))?;
    let spec = ExchangeSpec {
        name,
        kind,
        durable: flag(body, "durable", true)?,
        auto_delete: flag(body, "auto_delete", false)?,
        internal: flag(body, "internal", false)?,
        alternate,
    };
    Ok((Stage::Plain, Define::Exchange(spec).into()))
}

fn binding(body: Value<'_>, out: &Outbound) -> Result<BindingSpec, Refusal> {
    let name = |field: &str| {
        let name = text(body, field)?.map(Name::new).transpose();
        name.map_err(|error| Response::text(400, format!("{field}: {error}")))
    };
    let target = match (name("destination_queue")?, name("destination_exchange")?) {
        (Some(queue), None) => BindTarget::Queue(queue),
        (None, Some(exchange)) => BindTarget::Exchange(exchange),
        _ => {
            return Err(Response::text(
                400,
                "a binding needs either destination_queue or destination_exchange",
            )
            .into());
        }
    };
    let spec = BindingSpec {
        exchange: name("source")?.ok_or_else(|| Response::text(400, "a binding needs a source"))?,
        target,
        key: name("binding_key")?.unwrap_or_default(),
        arguments: Vec::new(),
    };
    let encoded = arguments(body, Define::Bind(spec.clone()), out)?;
    Ok(BindingSpec { arguments: headers::arguments(&Table::parse(&encoded).unwrap_or_default()), ..spec })
}

fn renew_token(body: Value<'_>, context: &Context, out: &mut Outbound) -> Start {
    let Value::Binary(token) = body else {
        return Err(Response::text(400, "the token must be binary").into());
    };
    if !context.decode.user.starts_with(JWT_USER_PREFIX) {
        context.state().warn_ignored(
            ADAPTOR,
            "PUT /auth/tokens",
            "only a login with a JSON Web Token can be renewed",
        );
        return Ok((Stage::Finished, Progress::Done(Response::Empty)));
    }
    out.renew_login(Credentials::token(String::from_utf8_lossy(token)));
    Ok((Stage::Plain, Progress::Await(Awaited::Login)))
}

fn name_in(segment: &str) -> Result<Name, Response> {
    let invalid = || Response::text(400, format!("the name {segment:.100?} is empty, too long or not UTF-8"));
    address::decode(segment).filter(|name| !name.is_empty()).ok_or_else(invalid)
}

fn flag(body: Value<'_>, field: &str, default: bool) -> Result<bool, Response> {
    match body.get(field) {
        Value::Null => Ok(default),
        Value::Bool(flag) => Ok(flag),
        _ => Err(Response::text(400, format!("{field} must be a boolean"))),
    }
}

fn text<'a>(body: Value<'a>, field: &str) -> Result<Option<&'a str>, Response> {
    match body.get(field) {
        Value::Null => Ok(None),
        value => {
            value.text().map(Some).ok_or_else(|| Response::text(400, format!("{field} must be a string")))
        }
    }
}

/// Returns the arguments as a table of AMQP 0-9-1. They are converted only for a user who may make the `bare` request,
/// which lacks them.
fn arguments(body: Value<'_>, bare: Define, out: &Outbound) -> Result<BytesMut, Refusal> {
    let map = body.get("arguments");
    let bytes: usize = map.entries().map(|(key, item)| key.encoded.len() + item.encoded.len()).sum();
    if bytes > 0 {
        out.check_define(bare).map_err(Refusal::Forbidden)?;
    }
    if bytes > AMQP10_ARGUMENTS_BYTES_MAX {
        let text = format!("the arguments have {bytes} bytes, but the limit is {AMQP10_ARGUMENTS_BYTES_MAX}");
        return Err(Response::text(400, text).into());
    }
    let is_valid = |name: &str| name.len() <= usize::from(u8::MAX);
    if !matches!(map, Value::Map(_) | Value::Null)
        || !map.entries().all(|(key, _)| key.value.text().is_some_and(is_valid))
    {
        return Err(Response::text(
            400,
            "arguments must be a map whose keys are strings of at most 255 bytes",
        )
        .into());
    }
    Ok(to_table(map.entries().filter_map(|(key, item)| Some((key.value.text()?, item)))))
}
