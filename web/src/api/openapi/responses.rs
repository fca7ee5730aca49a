//! The schemas of response bodies.

use framegate_adaptor_api::openapi::{Document, list, one_of, or_null, schema, text};
use serde_json::json;

use super::{boolean, count, integer, object, record};

const COUNTS: &str = "published delivered fetched acked redelivered";

pub(super) fn add_schemas(document: Document) -> Document {
    [status, traffic, topology, messages, inspection, clients, jobs, plugins, identity]
        .into_iter()
        .fold(document, |document, add| add(document))
}

fn status(document: Document) -> Document {
    let totals =
        record(&[(count(), "connections consumers queues exchanges topics ready unacked subscriptions")]);
    let mut problem =
        record(&[(text(), "type title detail code"), (count(), "status"), (boolean(), "retryable")]);
    problem["properties"]["reason"] = json!({"type": "string", "description": "Why a login was refused"});
    document.schemas([
        ("Problem", problem),
        ("Empty", record(&[])),
        ("Counts", record(&[(count(), COUNTS)])),
        ("Rates", record(&[(json!({"type": "number", "description": "Per second"}), COUNTS)])),
        ("Listener", record(&[(text(), "name addr")])),
        ("Listeners", record(&[(list(schema("Listener")), "listeners")])),
        ("Alarm", record(&[(text(), "node kind description"), (count(), "shard")])),
        (
            "Overview",
            record(&[
                (text(), "version generation node user"),
                (or_null(text()), "vhost"),
                (count(), "uptime_ms"),
                (boolean(), "anonymous"),
                (list(schema("Listener")), "listeners"),
                (list(schema("Alarm")), "alarms"),
                (totals, "totals"),
                (schema("Counts"), "messages"),
                (schema("Rates"), "rates"),
                (object(), "counters"),
            ]),
        ),
        (
            "Node",
            record(&[
                (text(), "name version"),
                (count(), "uptime_ms index_bytes index_bytes_max disk_used_bytes"),
                (or_null(count()), "memory_bytes descriptors_open descriptors_max"),
                (or_null(count()), "disk_free_bytes disk_free_min_bytes"),
                (object(), "limit_refusals"),
                (list(count()), "shards"),
                (list(schema("Listener")), "listeners"),
                (list(schema("Alarm")), "alarms"),
            ]),
        ),
        ("Event", record(&[(count(), "seq time_ms"), (text(), "type subject"), (object(), "data")])),
        ("Events", record(&[(list(schema("Event")), "events")])),
        ("Engines", record(&[(list(object()), "engines")])),
        ("Object", object()),
        ("Handover", record(&[(count(), "shard epoch"), (text(), "owner")])),
    ])
}

fn traffic(document: Document) -> Document {
    let rate = || json!({"type": "number", "description": "Per second"});
    let kinds = ["publisher", "exchange", "topic", "queue", "group", "subscription", "route", "consumer"];
    let node = record(&[
        (text(), "id name"),
        (one_of(&kinds), "kind"),
        (or_null(text()), "topic"),
        (rate(), "rate_in rate_out"),
        (or_null(count()), "messages"),
    ]);
    document.schemas([
        (
            "History",
            record(&[
                (count(), "interval_ms"),
                (list(count()), "time_ms ready unacked"),
                (list(rate()), "published delivered acked redelivered"),
                (list(record(&[(text(), "name"), (list(rate()), "published delivered")])), "protocols"),
            ]),
        ),
        (
            "Flow",
            record(&[
                (count(), "interval_ms"),
                (list(node), "nodes"),
                (list(record(&[(text(), "from to"), (or_null(rate()), "rate")])), "edges"),
                (record(&[(count(), "nodes edges")]), "omitted"),
            ]),
        ),
    ])
}

fn topology(document: Document) -> Document {
    let traffic =
        [(or_null(count()), "oldest_age_ms"), (schema("Counts"), "counts"), (schema("Rates"), "rates")];
    let policies = [(or_null(text()), "policy operator_policy"), (object(), "effective_policy")];
    let queue = [
        (text(), "vhost name node overflow"),
        (boolean(), "durable exclusive auto_delete job_queue single_active"),
        (one_of(&["applied", "durable"]), "deliver"),
        (or_null(text()), "dead_letter_exchange dead_letter_key"),
        (or_null(count()), "max_priority message_ttl_ms expires_ms length_max bytes_max delivery_limit"),
        (object(), "arguments declared_arguments"),
        (count(), "messages ready unacked delayed bytes consumers idle_ms"),
    ];
    let topic = [
        (text(), "vhost name node"),
        (count(), "first_offset next_offset events bytes subscribers age_ms_max bytes_max"),
    ];
    let group = [
        (text(), "vhost topic name"),
        (count(), "offset lag unacked waiting members"),
        (boolean(), "paused"),
        (or_null(text()), "dead_letter_topic"),
    ];
    let groups = [(list(schema("Group")), "groups")];
    document.schemas([
        ("Queue", record(&[&queue[..], &policies, &traffic].concat())),
        ("Topic", record(&[&topic[..], &policies, &traffic].concat())),
        ("TopicWithGroups", record(&[&topic[..], &policies, &traffic, &groups].concat())),
        ("Group", record(&[&group[..], &traffic].concat())),
        (
            "Exchange",
            record(&[
                (text(), "vhost name kind"),
                (boolean(), "durable auto_delete internal"),
                (or_null(text()), "alternate policy operator_policy"),
                (object(), "arguments effective_policy"),
            ]),
        ),
        (
            "Binding",
            record(&[
                (text(), "vhost exchange key"),
                (or_null(text()), "queue to_exchange"),
                (object(), "arguments"),
            ]),
        ),
        (
            "Route",
            record(&[
                (text(), "name vhost from to origin state"),
                (or_null(text()), "filter error"),
                (count(), "forwarded skipped pending"),
            ]),
        ),
        (
            "Policy",
            record(&[
                (text(), "vhost name pattern apply_to"),
                (integer(), "priority"),
                (object(), "definition"),
                (list(text()), "ignored_keys"),
            ]),
        ),
        ("Limits", record(&[(or_null(count()), "queues_max connections_max")])),
        ("Removed", json!({"type": "object", "properties": {"messages": count()}})),
    ])
}

fn messages(document: Document) -> Document {
    document.schemas([
        (
            "Message",
            record(&[
                (count(), "seq attempts time_ms bytes"),
                (boolean(), "held redelivered persistent truncated"),
                (text(), "exchange"),
                (list(text()), "keys"),
                (or_null(integer()), "priority"),
                (or_null(count()), "expires_at_ms deliver_at_ms"),
                (list(record(&[(text(), "queue reason"), (count(), "count time_ms")])), "deaths"),
                (object(), "attributes headers"),
                (or_null(text()), "data data_base64"),
            ]),
        ),
        ("Peeked", record(&[(list(schema("Message")), "messages"), (boolean(), "more")])),
        ("Taken", record(&[(list(schema("Message")), "messages"), (count(), "remaining")])),
        ("Moved", record(&[(count(), "moved remaining"), (or_null(text()), "stopped_by")])),
        ("Published", record(&[(boolean(), "routed"), (count(), "queues")])),
    ])
}

fn inspection(document: Document) -> Document {
    let frame = record(&[
        (text(), "kind hex"),
        (count(), "bytes"),
        (list(record(&[(text(), "name value"), (boolean(), "private")])), "attributes"),
        (schema("Excerpt"), "data"),
    ]);
    let delivery = record(&[
        (text(), "adaptor"),
        (or_null(text()), "error"),
        (list(record(&[(text(), "name value")])), "fields"),
        (or_null(schema("Excerpt")), "head body"),
    ]);
    document.schemas([
        (
            "Excerpt",
            record(&[(count(), "bytes"), (boolean(), "truncated"), (or_null(text()), "text base64")]),
        ),
        (
            "Inspection",
            record(&[(schema("Message"), "message"), (frame, "frame"), (list(delivery), "deliveries")]),
        ),
    ])
}

fn clients(document: Document) -> Document {
    document.schemas([
        (
            "Connection",
            record(&[
                (count(), "id consumers unacked bytes_in bytes_out"),
                (text(), "label user vhost node"),
                (or_null(text()), "name protocol listener transport peer local"),
                (or_null(count()), "log_id connected_ms"),
                (boolean(), "tls"),
                (list(text()), "subscriptions"),
                (object(), "properties consumer_tags details"),
            ]),
        ),
        (
            "Consumer",
            record(&[
                (text(), "vhost label user"),
                (or_null(text()), "queue topic group tag connection_name protocol peer"),
                (count(), "id connection unacked"),
                (or_null(count()), "prefetch oldest_unacked_ms"),
                (boolean(), "auto_ack exclusive push active"),
                (integer(), "priority"),
            ]),
        ),
    ])
}

fn jobs(document: Document) -> Document {
    let summary = [
        (text(), "id queue state"),
        (or_null(text()), "type error"),
        (integer(), "priority"),
        (count(), "attempts attempts_max created_ms"),
        (or_null(count()), "run_ms started_ms finished_ms"),
    ];
    let details = [
        (text(), "media_type"),
        (object(), "data"),
        (or_null(object()), "result"),
        (json!({"type": "number"}), "progress"),
        (or_null(text()), "progress_text parent"),
        (count(), "stalls"),
        (or_null(list(text())), "stack"),
        (list(object()), "steps failures log"),
        (list(text()), "children needs"),
    ];
    document.schemas([
        (
            "JobQueue",
            record(&[
                (text(), "name"),
                (boolean(), "paused"),
                (count(), "waiting prioritized delayed active completed failed dependent"),
            ]),
        ),
        ("Jobs", record(&[(list(record(&summary)), "jobs")])),
        ("Job", record(&[&summary[..], &details].concat())),
        ("JobState", record(&[(text(), "id"), (or_null(text()), "state")])),
        ("JobId", record(&[(text(), "id")])),
        ("Paused", record(&[(text(), "name"), (boolean(), "paused")])),
        (
            "Schedule",
            record(&[
                (text(), "name queue"),
                (or_null(text()), "pattern timezone"),
                (count(), "next_ms runs"),
                (or_null(count()), "every_ms runs_max"),
            ]),
        ),
    ])
}

fn plugins(document: Document) -> Document {
    document.schemas([
        (
            "Webhook",
            record(&[
                (text(), "protocol id url state"),
                (or_null(text()), "owner source group error"),
                (or_null(count()), "pending delivered failed"),
            ]),
        ),
        ("Agent", record(&[(text(), "name way owner changed"), (boolean(), "live"), (count(), "open")])),
        ("AgentTask", record(&[(text(), "id agent user state changed"), (count(), "messages events")])),
    ])
}

fn identity(document: Document) -> Document {
    let entry = [(text(), "name"), (list(text()), "tags"), (one_of(&["config", "stored"]), "source")];
    let user = [(boolean(), "has_password"), (or_null(count()), "connections_max channels_max")];
    let vhost = [
        (text(), "description"),
        (or_null(text()), "default_queue_type"),
        (or_null(count()), "connections_max"),
        (count(), "shard"),
    ];
    let token = [
        (list(record(&[(text(), "vhost configure write read")])), "permissions"),
        (list(record(&[(text(), "vhost exchange write read")])), "topic_permissions"),
        (or_null(count()), "created_at_ms expires_at_ms"),
    ];
    document.schemas([
        (
            "Identity",
            record(&[
                (text(), "name default_vhost"),
                (list(text()), "tags vhosts"),
                (boolean(), "may_monitor may_administer anonymous"),
            ]),
        ),
        ("User", record(&[&entry[..], &user].concat())),
        ("Vhost", record(&[&entry[..], &vhost].concat())),
        ("Token", record(&[&entry[..], &token].concat())),
        ("TokenWithSecret", record(&[&entry[..], &token, &[(text(), "token")]].concat())),
        ("Permission", record(&[(text(), "user vhost configure write read")])),
        ("TopicPermission", record(&[(text(), "user vhost exchange write read")])),
    ])
}
