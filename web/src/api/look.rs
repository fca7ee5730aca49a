//! Questions. They change nothing and need the tag `administrator` or `monitoring`.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use framegate_broker::{Query as Ask, Reply, Request};
use serde_json::{Value, json};

use super::filter::Filter;
use super::{Answer, Json, Query, Shared, name, output, unexpected};
use crate::access::{Intent, admit};
use crate::problem::Problem;

type Context = State<Arc<Shared>>;

/// `GET /admin/v1/overview`
pub(super) async fn overview(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let client = admit(&shared.context, &headers, &query, Intent::Look).await?;
    let totals = match client.call(Request::Query(Ask::Stats)).await? {
        Reply::Stats(stats) => output::stats(&stats),
        other => return Err(unexpected(&other)),
    };
    let counters: serde_json::Map<String, Value> = shared
        .context
        .broker
        .metrics()
        .snapshot()
        .into_iter()
        .map(|(name, value)| (name.to_owned(), json!(value)))
        .collect();
    Ok(Json::ok(json!({
        "version": env!("CARGO_PKG_VERSION"),
        "generation": shared.context.broker.generation().to_string(),
        "uptime_ms": u64::try_from(shared.started.elapsed().as_millis()).unwrap_or(u64::MAX),
        "user": client.principal.name().as_str(),
        "vhost": client.vhost.as_str(),
        "anonymous": shared.context.anonymous,
        "listeners": listener_list(&shared),
        "totals": totals,
        "counters": counters,
    })))
}

/// `GET /admin/v1/views`: what protocols tell of themselves, by protocol.
pub(super) async fn views(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let client = admit(&shared.context, &headers, &query, Intent::Look).await?;
    // Views describe the listener's vhost, whichever one the query names.
    client.principal.check_vhost(&shared.context.vhost)?;
    Ok(Json::ok(shared.context.views.read().await))
}

/// `GET /admin/v1/listeners`
pub(super) async fn listeners(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    admit(&shared.context, &headers, &query, Intent::Look).await?;
    Ok(Json::ok(json!({ "listeners": listener_list(&shared) })))
}

fn listener_list(shared: &Shared) -> Vec<Value> {
    let listeners = shared.context.listeners.get().map_or(&[][..], Vec::as_slice);
    listeners.iter().map(|(name, addr)| json!({ "name": name, "addr": addr })).collect()
}

/// Who may not look hears that first, whatever else is wrong with the request.
async fn ask(
    shared: &Shared,
    headers: &HeaderMap,
    query: &Query,
    what: Result<Ask, Problem>,
) -> Result<Reply, Problem> {
    let client = admit(&shared.context, headers, query, Intent::Look).await?;
    Ok(client.call(Request::Query(what?)).await?)
}

/// `GET /admin/v1/connections`
pub(super) async fn connections(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    match ask(&shared, &headers, &query, Ok(Ask::Connections)).await? {
        Reply::Connections(all) => {
            Ok(Json::ok(json!({ "connections": all.iter().map(output::connection).collect::<Vec<_>>() })))
        }
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/events?after=&max=`: kept broker events behind a number, oldest first.
pub(super) async fn events(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let number = |key: &str, default: u64| match query.get(key).map(|text| text.parse()) {
        None => Ok(default),
        Some(Ok(number)) => Ok(number),
        Some(Err(_)) => Err(Problem::bad_request(format!("{key} is no whole number"))),
    };
    let what = number("max", 1000).and_then(|max| {
        Ok(Ask::Events { after: number("after", 0)?, max: u32::try_from(max).unwrap_or(u32::MAX) })
    });
    match ask(&shared, &headers, &query, what).await? {
        Reply::Events(all) => {
            Ok(Json::ok(json!({ "events": all.iter().map(output::event).collect::<Vec<_>>() })))
        }
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/queues?name=&nonempty=&unused=`
pub(super) async fn queues(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let filter = Filter::read(&query, &["name", "nonempty", "unused"]);
    match ask(&shared, &headers, &query, Ok(Ask::Queues)).await? {
        Reply::Queues(all) => {
            let filter = filter?;
            let queues: Vec<Value> = all.iter().filter(|q| filter.queue(q)).map(output::queue).collect();
            Ok(Json::ok(json!({ "queues": queues })))
        }
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/queues/{name}`
pub(super) async fn queue(
    State(shared): Context,
    Path(queue): Path<String>,
    headers: HeaderMap,
    query: Query,
) -> Answer {
    match ask(&shared, &headers, &query, name(&queue).map(Ask::Queue)).await? {
        Reply::Queue(queue) => Ok(Json::ok(output::queue(&queue))),
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/exchanges?name=&kind=`
pub(super) async fn exchanges(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let filter = Filter::read(&query, &["name", "kind"]);
    match ask(&shared, &headers, &query, Ok(Ask::Exchanges)).await? {
        Reply::Exchanges(all) => {
            let filter = filter?;
            let exchanges: Vec<Value> =
                all.iter().filter(|e| filter.exchange(e)).map(output::exchange).collect();
            Ok(Json::ok(json!({ "exchanges": exchanges })))
        }
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/bindings?exchange=&queue=`
pub(super) async fn bindings(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let given = |key: &str| query.get(key).map(|text| name(text)).transpose();
    let what = given("exchange").and_then(|exchange| Ok(Ask::Bindings { exchange, queue: given("queue")? }));
    match ask(&shared, &headers, &query, what).await? {
        Reply::Bindings(all) => {
            Ok(Json::ok(json!({ "bindings": all.iter().map(output::binding).collect::<Vec<_>>() })))
        }
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/topics?name=&nonempty=&unused=`
pub(super) async fn topics(State(shared): Context, headers: HeaderMap, query: Query) -> Answer {
    let filter = Filter::read(&query, &["name", "nonempty", "unused"]);
    match ask(&shared, &headers, &query, Ok(Ask::Topics)).await? {
        Reply::Topics(all) => {
            let filter = filter?;
            let topics: Vec<Value> = all.iter().filter(|t| filter.topic(t)).map(output::topic).collect();
            Ok(Json::ok(json!({ "topics": topics })))
        }
        other => Err(unexpected(&other)),
    }
}

/// `GET /admin/v1/topics/{name}`
pub(super) async fn topic(
    State(shared): Context,
    Path(topic): Path<String>,
    headers: HeaderMap,
    query: Query,
) -> Answer {
    match ask(&shared, &headers, &query, name(&topic).map(Ask::Topic)).await? {
        Reply::Topic(topic) => Ok(Json::ok(output::topic(&topic))),
        other => Err(unexpected(&other)),
    }
}
