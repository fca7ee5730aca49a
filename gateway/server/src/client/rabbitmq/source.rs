//! Reads queues, message counts and the broker's address from RabbitMQ's management API.

use std::collections::HashMap;
use std::time::Duration;

use framegate_adaptor_api::internal::{BrokerHooks, route_hooks};
use framegate_adaptor_api::payload::Converter;
use framegate_broker::routes::relay;
use framegate_broker::{QueueType, ReservedNames};
use serde_json::{Value, json};

use super::{MANAGEMENT_URL, Queue};
use crate::client::api::{Api, segment};
use crate::client::output::items;
use crate::exit::FatalError;

/// RabbitMQ updates the counts of quorum queues and streams every 5 seconds.
const COUNT_LAG: Duration = Duration::from_secs(6);
/// The delivery limit of a quorum queue in RabbitMQ 4 that has none of its own.
const DEFAULT_DELIVERY_LIMIT: u64 = 20;

/// Lists RabbitMQ's queues. Its statistics lag, so the counts are requested from the queues themselves.
pub(super) fn list_queues(rabbit: &Api, scope: &str, with_policies: bool) -> Result<Vec<Queue>, FatalError> {
    let listed = read(rabbit, &format!("/api/queues{scope}?disable_stats=true&enable_queue_totals=true"))?;
    let mut queues: Vec<Queue> = items(&listed).iter().map(Queue::new).collect();
    // Without statistics, RabbitMQ shows the policy of a classic queue only when asked for that queue.
    for (queue, row) in queues.iter_mut().zip(items(&listed)) {
        if with_policies && !queue.is_skipped && !queue.is_policy_known {
            let path = format!("/api/queues/{}/{}", segment(&queue.vhost), segment(&queue.name));
            let mut row = row.clone();
            // If the request fails, assume that there is no policy, so that any limit of the target stops the move.
            row["effective_policy_definition"] = read(rabbit, &format!("{path}?disable_stats=true"))
                .map_or_else(|_| json!({}), |details| details["effective_policy_definition"].clone());
            *queue = Queue::new(&row);
        }
    }
    // Only the statistics count the messages of a stream.
    for queue in queues.iter_mut().filter(|queue| queue.is_stream() && queue.left.is_none()) {
        let path = format!("/api/queues/{}/{}", segment(&queue.vhost), segment(&queue.name));
        queue.left = read(rabbit, &path).ok().and_then(|statistics| statistics["messages"].as_u64());
        queue.found = queue.left.unwrap_or(0);
    }
    Ok(queues)
}

/// Counts what RabbitMQ still has. A route sees neither the messages that other consumers hold, nor those that
/// arrive after it has finished.
pub(super) fn count_left(
    list: &dyn Fn() -> Result<Vec<Queue>, FatalError>,
    queues: &mut Vec<Queue>,
) -> Result<(), FatalError> {
    for _ in 0..2 {
        if queues.iter().any(|queue| queue.is_count_late) {
            #[allow(clippy::disallowed_methods, reason = "RabbitMQ does not announce its updates")]
            std::thread::sleep(COUNT_LAG);
        }
        let mut current: HashMap<_, _> =
            list()?.into_iter().map(|queue| ((queue.vhost.clone(), queue.name.clone()), queue)).collect();
        for queue in queues.iter_mut() {
            let count =
                current.remove(&(queue.vhost.clone(), queue.name.clone())).map_or(Some(0), |now| now.left);
            queue.left = count.map(|count| count.saturating_sub(queue.appended));
        }
        for mut queue in current.into_values().filter(|queue| queue.left != Some(0)) {
            queue.skip("it was declared during the move");
            queues.push(queue);
        }
        // A busy RabbitMQ may be late with its update.
        let is_doubtful = |queue: &Queue| {
            queue.is_count_late
                && !queue.is_skipped
                && queue.left != Some(0)
                && matches!(queue.result, Some(Ok(_)))
        };
        if !queues.iter().any(is_doubtful) {
            break;
        }
    }
    Ok(())
}

pub(super) fn read(rabbit: &Api, path: &str) -> Result<Value, FatalError> {
    let failed =
        |reason: String| FatalError::failed(format!("RabbitMQ at {}: {reason}", rabbit.display_url()));
    let with_hint = |reason: String| failed(format!("{reason}; check that --from is {MANAGEMENT_URL}"));
    let response = rabbit.get(path).call().map_err(|error| with_hint(error.to_string()))?;
    match response.status().as_u16() {
        200 => rabbit.read_json(Ok(response)).map_err(|error| with_hint(error.message)),
        401 | 403 => Err(failed("the login was refused; --from needs an administrator".to_owned())),
        status => Err(with_hint(format!("GET {path} answered {status}"))),
    }
}

/// Combines the host and login of the management API with the port that RabbitMQ reports. A login that was
/// sent with TLS is never sent without it.
pub(super) fn broker_url(
    overview: &Value,
    is_tls: bool,
    login: &str,
    address: &str,
) -> Result<String, FatalError> {
    let relay = route_hooks(Converter::default()).relay_for("route", "").map_err(FatalError::usage)?;
    let (scheme, listener) = relay.schemes[usize::from(is_tls)];
    let found = items(&overview["listeners"]).iter().find(|found| found["protocol"] == listener);
    let port = found.and_then(|found| found["port"].as_u64());
    let port = port.ok_or_else(|| {
        FatalError::usage(format!("RabbitMQ has no {listener} listener; pass --broker-url"))
    })?;
    let authority = address.split('/').next().unwrap_or_default();
    let host =
        authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).map_or(authority, |(host, _)| host);
    Ok(format!("{scheme}://{login}@{host}:{port}"))
}

impl Queue {
    fn new(listed: &Value) -> Self {
        let [vhost, name] = ["vhost", "name"].map(|key| listed[key].as_str().unwrap_or_default().to_owned());
        let sessions = BrokerHooks::collect().relay.map_or(&[][..], |plugin| plugin.session_queues);
        let skipped = if listed["exclusive"] == true || name.starts_with("amq.") {
            Some("it belongs to one client")
        } else if sessions.iter().any(|prefix| name.starts_with(prefix)) {
            Some("it belongs to a session of another protocol")
        } else if relay::is_queue(&name) {
            Some("it belongs to a route")
        } else if ReservedNames::is_internal_queue(&name) {
            Some("framegate reserves its name")
        } else if listed["auto_delete"] == true {
            Some("an interruption would auto-delete it")
        } else {
            None
        };
        // A queue that is down reports no messages.
        let is_down = matches!(listed["state"].as_str(), Some("down" | "crashed" | "stopped" | "minority"));
        let left = listed["messages"].as_u64().filter(|_| !is_down);
        let keys = ["dead-letter-exchange", "dead-letter-routing-key", "dead-letter-strategy"];
        let [exchange, routing_key, strategy] = keys.map(|key| {
            let declared = listed["arguments"][format!("x-{key}")].as_str();
            declared.or(listed["effective_policy_definition"][key].as_str()).map(str::to_owned)
        });
        let values = |key: &str| {
            [&listed["arguments"][format!("x-{key}")], &listed["effective_policy_definition"][key]]
        };
        let limit = |key| values(key).into_iter().filter_map(Value::as_u64).min().unwrap_or(u64::MAX);
        let kind = listed["type"].as_str().and_then(QueueType::parse).unwrap_or_default();
        let has_default_limit = kind == QueueType::Quorum && values("delivery-limit") == [&Value::Null; 2];
        Self {
            vhost,
            name,
            found: left.unwrap_or(0),
            left,
            is_count_late: listed["type"] == "quorum" || left.is_none(),
            is_durable: listed["durable"] == true,
            kind,
            arguments: listed["arguments"].clone(),
            message_ttl_ms: limit("message-ttl"),
            expires_ms: limit("expires"),
            delivery_limit: if has_default_limit { DEFAULT_DELIVERY_LIMIT } else { limit("delivery-limit") },
            has_retention: values("max-age") != [&Value::Null; 2] || limit("max-length-bytes") < u64::MAX,
            is_policy_known: !listed["effective_policy_definition"].is_null(),
            has_single_active_consumer: listed["arguments"]["x-single-active-consumer"] == true,
            dead_letters_at_least_once: exchange.is_some() && strategy.as_deref() == Some("at-least-once"),
            dead_letter_target: [exchange, routing_key],
            is_skipped: skipped.is_some(),
            moved: 0,
            counted: 0,
            is_started: false,
            stalled_since: None,
            has_warned: false,
            messages: None,
            appended: 0,
            result: skipped.map(|reason| Ok(format!("skipped: {reason}"))),
        }
    }
}
