//! Permission checks for requests, and filters for lists.

use std::sync::{Arc, Mutex};

use super::Authorized;
use super::creation::restrict_queue;
use super::forwarding::Forwarding;
use crate::AMQ_TOPIC;
use crate::access::{Action, HIDDEN_NAME, Principal};
use crate::limits::REMOVAL_OFFSETS_MAX;
use crate::shared::Shared;
use crate::topology::{Topology, is_predeclared};
use crate::types::backlog::is_pattern;
use crate::types::definition::BindTarget;
use crate::types::error::{Access, BrokerError, Kind};
use crate::types::history::EventRemoval;
use crate::types::internal;
use crate::types::name::Name;
use crate::types::reply_address::CONNECTION_REPLY_PREFIX;
use crate::types::request::{Consume, Define, Fetch, Query, Reply, Request};
use crate::types::topic_erasure::TopicErasure;

fn is_visible(principal: &Principal, kind: Kind, name: &str, vhost: &str) -> bool {
    (kind == Kind::Exchange && is_predeclared(name)) || principal.may_see(kind, name, vhost)
}

fn binding_target(target: &BindTarget) -> (Kind, &Name) {
    match target {
        BindTarget::Queue(name) => (Kind::Queue, name),
        BindTarget::Topic(name) => (Kind::Topic, name),
        BindTarget::Exchange(name) => (Kind::Exchange, name),
    }
}

/// Removes the entries of a list reply that the principal may not see.
pub(crate) fn filter_list(principal: &Principal, vhost: &Name, reply: &mut Reply) {
    let visible = |kind, name: &Name| is_visible(principal, kind, name, vhost);
    let listed = |kind, name: &Name| visible(kind, name) && principal.may_list(name);
    match reply {
        Reply::Queues(queues) => queues.retain(|queue| visible(Kind::Queue, &queue.name)),
        Reply::Exchanges(exchanges) => exchanges.retain(|exchange| visible(Kind::Exchange, &exchange.name)),
        Reply::Topics(topics) => topics.retain(|topic| listed(Kind::Topic, &topic.name)),
        Reply::Presence(presence) if !principal.may(Action::SeeGroupMembers, vhost) => {
            presence.members.clear();
        }
        Reply::Groups(groups) => groups.retain(|group| {
            let topic = &group.spec.topic;
            principal.may(Action::SeeGroups(topic), vhost) && visible(Kind::Group, topic)
        }),
        Reply::Bindings(bindings) => bindings.retain(|binding| {
            let (kind, target) = binding_target(&binding.target);
            visible(Kind::Exchange, &binding.exchange) && listed(kind, target)
        }),
        _ => {}
    }
}

/// Removes the name of a full queue or a lagging group that a publish has reached, unless the principal may see it.
pub(crate) fn filter_error(principal: &Principal, vhost: &Name, error: &mut BrokerError) {
    if let BrokerError::InBatch { cause, .. } = error {
        return filter_error(principal, vhost, cause);
    }
    if let BrokerError::QueueFull { name } = error
        && !principal.may_see(Kind::Queue, name, vhost)
    {
        *name = Name::from_static(HIDDEN_NAME);
    }
    if let BrokerError::GroupBehind { topic, group } = error
        && !principal.may(Action::SeeGroups(topic), vhost)
    {
        *group = Name::from_static(HIDDEN_NAME);
    }
}

/// Checks a request other than a publish or a job request.
pub(crate) fn authorize(
    shared: &Shared,
    principal: &Principal,
    vhost: &Name,
    mut request: Request,
) -> Result<Authorized<Request>, BrokerError> {
    check(principal, vhost, &request).map_err(|error| {
        missing_queue(&shared.topology.load(), principal, vhost, &request).unwrap_or(error)
    })?;
    if let Request::Define(define) | Request::DefineAnyDurability(define) = &request {
        let topology = &shared.topology.load();
        check_stream_target(topology, principal.service_rights(), vhost, define)?;
        Forwarding { shared, topology, principal, vhost }.check_define(define)?;
    }
    if let Request::Define(Define::Queue(spec)) | Request::DefineAnyDurability(Define::Queue(spec)) =
        &mut request
    {
        restrict_queue(principal, vhost, spec);
    }
    Ok(Authorized(request))
}

/// Checks a definition whose arguments have not been read yet. It refuses only what no arguments could allow.
pub(crate) fn check_without_arguments(
    principal: &Principal,
    vhost: &Name,
    define: Define,
) -> Result<(), BrokerError> {
    // An argument can make the queue a stream, and the declaration of an internal queue is passive.
    if let Define::Queue(spec) = &define
        && (principal.check(Access::Configure, Kind::Topic, &spec.name, vhost).is_ok()
            || internal::is_internal(&spec.name))
    {
        return Ok(());
    }
    check(principal, vhost, &Request::Define(define))
}

/// Checks a removal of events, which needs the same permission as deleting their topic.
pub(crate) fn authorize_removal(
    principal: &Principal,
    vhost: &Name,
    removal: EventRemoval,
) -> Result<Authorized<EventRemoval>, BrokerError> {
    check(principal, vhost, &Request::Define(Define::DeleteTopic(removal.topic.clone())))?;
    if let Some(offsets) = removal.offsets.as_ref().filter(|offsets| offsets.len() > REMOVAL_OFFSETS_MAX) {
        let reason = "is more than one removal may name";
        return Err(BrokerError::Invalid {
            what: "number of offsets",
            value: offsets.len().to_string(),
            reason,
        });
    }
    Ok(Authorized(removal))
}

/// Checks the erasure of a pattern's topics, which needs `configure` on every name that the pattern can match.
pub(crate) fn authorize_erasure(
    principal: &Principal,
    vhost: &Name,
    pattern: &Name,
) -> Result<Authorized<Arc<Mutex<TopicErasure>>>, BrokerError> {
    principal.authorize(Action::UseGroupTopic(Access::Configure, pattern), vhost)?;
    Ok(Authorized(Arc::new(Mutex::new(TopicErasure::new(pattern.clone())))))
}

/// Returns `NotFound` for a refused request that looks for a queue where there is none, if the user's scopes
/// cover the topic of that name. The client's session then uses that topic as a stream, or reports it missing.
fn missing_queue(
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    request: &Request,
) -> Option<BrokerError> {
    let name = match request {
        Request::Consume(consume) => &consume.queue,
        Request::Define(Define::QueuePassive(name)) => name,
        _ => return None,
    };
    let is_covered = |access| principal.may(Action::UseTopicAsKey(access, AMQ_TOPIC, name), vhost);
    let is_stream =
        is_covered(Access::Read) || (is_covered(Access::Write) && topology.topic(vhost, name).is_some());
    (is_stream && topology.queue(vhost, name).is_none()).then(|| BrokerError::NotFound {
        kind: Kind::Queue,
        name: name.clone(),
        vhost: vhost.clone(),
    })
}

/// Checks a definition that sends messages to the name of a queue, if only a topic has that name.
fn check_stream_target(
    topology: &Topology,
    principal: &Principal,
    vhost: &Name,
    define: &Define,
) -> Result<(), BrokerError> {
    let is_topic =
        |name: &Name| topology.queue(vhost, name).is_none() && topology.topic(vhost, name).is_some();
    match define {
        Define::Bind(binding) => match &binding.target {
            BindTarget::Queue(name) if is_topic(name) => {
                principal.check(Access::Write, Kind::Topic, name, vhost)
            }
            _ => Ok(()),
        },
        Define::Queue(spec) => {
            match (&spec.properties.dead_letter_exchange, &spec.properties.dead_letter_key) {
                (Some(exchange), Some(key)) if exchange.is_empty() && is_topic(key) => {
                    principal.check_key(Access::Write, AMQ_TOPIC, Some(key), vhost)
                }
                _ => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

fn check(principal: &Principal, vhost: &Name, request: &Request) -> Result<(), BrokerError> {
    // Browser scopes allow no definition, and no reply queue that the client asks for.
    if let Some(service) = principal.without_browser_scopes()
        && matches!(request, Request::Define(_) | Request::DefineAnyDurability(_) | Request::Mailbox { .. })
        && !matches!(request, Request::Mailbox { prefix: CONNECTION_REPLY_PREFIX, .. })
    {
        check(service, vhost, request)?;
    }
    let require = |access, kind, name: &Name| principal.check(access, kind, name, vhost);
    let require_for_group =
        |access, topic: &Name| principal.authorize(Action::UseGroupTopic(access, topic), vhost);
    let require_publish = |exchange: &Name, key: Option<&Name>| {
        principal.authorize(Action::Forward(exchange, key.map(Name::as_str)), vhost)
    };
    let require_visible = |kind, name: &Name| match is_visible(principal, kind, name, vhost) {
        true => Ok(()),
        false => Err(principal.forbidden(Access::Read, kind, name, vhost)),
    };
    match request {
        Request::Fetch(fetch) => require(Access::Read, Kind::Queue, &fetch.queue),
        Request::Browse(browse) => require(Access::Read, Kind::Queue, &browse.queue),
        Request::Consume(consume) => require(Access::Read, Kind::Queue, &consume.queue),
        Request::ConsumeGroup(Consume { queue: topic, .. }, member)
        | Request::FetchGroup(Fetch { queue: topic, .. }, member) => {
            principal.check_group(topic, &member.group, vhost)
        }
        Request::Define(define) | Request::DefineAnyDurability(define) => match define {
            Define::Exchange(spec) => {
                require(Access::Configure, Kind::Exchange, &spec.name)?;
                match &spec.alternate {
                    Some(alternate) => {
                        require(Access::Read, Kind::Exchange, &spec.name)?;
                        require_publish(alternate, None)
                    }
                    None => Ok(()),
                }
            }
            Define::DeleteExchange { name, .. } => require(Access::Configure, Kind::Exchange, name),
            Define::Queue(spec) => {
                if let Some(stream) = spec.stream() {
                    return check(principal, vhost, &Request::Define(Define::Topic(stream)));
                }
                // Only the prefix of a generated name is known.
                let prefix = spec.name.is_empty().then(|| Name::from_static(spec.prefix));
                let name = prefix.as_ref().unwrap_or(&spec.name);
                require(Access::Configure, Kind::Queue, name)?;
                match &spec.properties.dead_letter_exchange {
                    Some(exchange) => {
                        require(Access::Read, Kind::Queue, name)?;
                        if let Some(key) = &spec.properties.dead_letter_key
                            && exchange.is_empty()
                            && internal::is_private(key)
                        {
                            require(Access::Write, Kind::Queue, key)?;
                        }
                        require_publish(exchange, spec.properties.dead_letter_key.as_ref())
                    }
                    None => Ok(()),
                }
            }
            Define::DeleteQueue { name, .. } => require(Access::Configure, Kind::Queue, name),
            Define::Purge(name) => require(Access::Read, Kind::Queue, name),
            Define::Bind(binding) | Define::Unbind(binding) => {
                let (kind, target) = binding_target(&binding.target);
                match kind {
                    Kind::Exchange => require_publish(target, None)?,
                    _ => require(Access::Write, kind, target)?,
                }
                principal.authorize(
                    Action::UseExchange(Access::Read, &binding.exchange, Some(&binding.key)),
                    vhost,
                )
            }
            Define::Topic(spec) => require(Access::Configure, Kind::Topic, &spec.name),
            Define::DeleteTopic(name) => require(Access::Configure, Kind::Topic, name),
            Define::Group(spec) => {
                require_for_group(Access::Configure, &spec.topic)?;
                // Joining needs `read`. Checking it here keeps a refused client from creating an unused group.
                if is_pattern(&spec.topic) {
                    require_for_group(Access::Read, &spec.topic)?;
                }
                match &spec.dead_letter_topic {
                    Some(dead_letter_topic) => {
                        require_for_group(Access::Read, &spec.topic)?;
                        require(Access::Write, Kind::Topic, dead_letter_topic)
                    }
                    None => Ok(()),
                }
            }
            Define::DeleteGroup { topic, .. }
            | Define::GroupRetry { topic, .. }
            | Define::GroupFilter { topic, .. }
            | Define::SeekGroup { topic, .. }
            | Define::RetryNow { topic, .. }
            | Define::Resend { topic, .. }
            | Define::ReplayGroup { topic, .. } => require_for_group(Access::Configure, topic),
            Define::ExchangePassive(name) => require_visible(Kind::Exchange, name),
            Define::QueuePassive(name) => principal.authorize(Action::ProbeQueue(name), vhost),
        },
        Request::Query(query) => match query {
            Query::Presence(topic) => require(Access::Read, Kind::Topic, topic),
            Query::History(query) => require(Access::Read, Kind::Topic, &query.topic),
            Query::Queue(name) => require_visible(Kind::Queue, name),
            Query::Topic(topic) => require_visible(Kind::Topic, topic),
            Query::Groups(Some(topic)) | Query::Group { topic, .. } => {
                principal.authorize(Action::SeeGroups(topic), vhost)?;
                require_visible(Kind::Topic, topic)
            }
            Query::Connections | Query::Events { .. } if principal.may_monitor() => Ok(()),
            Query::Connections => {
                Err(principal.forbidden(Access::Read, Kind::Vhost, &Name::from_static("connections"), vhost))
            }
            Query::Events { .. } => {
                require(Access::Read, Kind::Exchange, &Name::from_static(crate::AMQ_EVENT))
            }
            // Lists go through `filter_list`, and totals contain no names.
            Query::Queues
            | Query::Exchanges
            | Query::Bindings { .. }
            | Query::Topics
            | Query::Groups(None)
            | Query::Stats => Ok(()),
        },
        // A reply queue counts against the vhost's limit, and is of no use to a user who cannot send a request.
        Request::Mailbox { .. } if principal.may_write(vhost) => Ok(()),
        Request::Mailbox { prefix, .. } => {
            Err(principal.forbidden(Access::Write, Kind::Queue, &Name::from_static(prefix), vhost))
        }
        // These act on the connection's own consumers and deliveries. The shard checks who may settle a token.
        Request::Credit(_)
        | Request::Cancel(_)
        | Request::Settle(_)
        | Request::Annotate(..)
        | Request::Release(_)
        | Request::Report(_)
        | Request::Configure(_)
        | Request::Recover(_) => Ok(()),
        // The shard refuses these unless they come as their own kinds of task.
        Request::Publish(_) | Request::Atomic(_) | Request::Job(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::name_pattern::NamePattern;
    use crate::access::{AccessRules, Grant};
    use crate::types::arguments::{DeclarationRules, QueueType};
    use crate::types::definition::QueueSpec;

    #[test]
    fn a_stream_with_declared_arguments_needs_the_permission_on_topics() {
        let vhost = Name::from_static("/");
        let spec = QueueSpec { name: Name::from_static("log"), durable: true, ..QueueSpec::default() };
        let arguments = [("note".to_owned(), 1.into())].into_iter().collect();
        let define = DeclarationRules::standard(QueueType::Stream).parse(spec, arguments, &mut |_, _| {});
        assert!(matches!(define, Ok(Define::Queue(_))), "{define:?}");
        let request = Request::Define(define.expect("valid arguments"));
        let all = || AccessRules::new(NamePattern::new(".*").ok(), None, None);
        let none = AccessRules::default;
        for (queues, topics, is_allowed) in [(all(), none(), false), (none(), all(), true)] {
            let grant = Grant::by_kind(vhost.clone(), queues, topics, none());
            let user = Principal::new(Name::from_static("ann"), Vec::new(), vec![grant]);
            assert_eq!(check(&user, &vhost, &request).is_ok(), is_allowed);
        }
    }

    #[test]
    fn patterns_match_the_default_exchange_and_generated_queue_names() {
        let whole = |text: &str| format!("^(?:{text})$");
        let user = |configure, write| {
            let grant = Grant::parse(Name::from_static("/"), &whole(configure), &whole(write), "").unwrap();
            Principal::new(Name::from_static("ann"), Vec::new(), vec![grant])
        };
        let vhost = Name::from_static("/");
        let unnamed =
            Request::Define(Define::Queue(QueueSpec { prefix: "amq.gen-", ..QueueSpec::default() }));
        assert_eq!(check(&user("amq\\.gen.*", ""), &vhost, &unnamed), Ok(()));
        assert!(check(&user("app\\..*|", ""), &vhost, &unnamed).is_err());
        let write = |user: &Principal| user.check(Access::Write, Kind::Exchange, &Name::default(), &vhost);
        assert_eq!(write(&user("", "amq\\.default")), Ok(()));
        assert!(write(&user("", "app\\..*|")).is_err());
    }
}
