//! The table of the admin API's operations.

use framegate_adaptor_api::openapi::{Document, Operation, list, one_of, schema, text};
use serde_json::Value;

use super::{boolean, count, etags, record};

const JSON: &str = "application/json";

/// A successful response, with the name of its schema.
#[derive(Clone, Copy)]
enum Returns {
    Ok(&'static str),
    Created(&'static str),
    /// 201 for a new object, and 200 for an existing one.
    Stored(&'static str),
    /// A page of a list: the member that holds the rows, and their schema.
    Page(&'static str, &'static str),
}

/// The route, the operation id, the summary, the query parameters, the body's schema and the response.
type Row = (&'static str, &'static str, &'static str, &'static str, &'static str, Returns);

#[rustfmt::skip]
const OPERATIONS: &[Row] = {
    use Returns::{Created, Ok, Page, Stored};
    &[
    ("GET /whoami", "whoami", "Show the user, who needs no tag", "", "", Ok("Identity")),
    ("GET /overview", "getOverview", "Show totals and rates", "vhost all_vhosts", "", Ok("Overview")),
    ("GET /nodes", "listNodes", "List the nodes", "", "", Page("nodes", "Node")),
    ("GET /alarms", "listAlarms", "List the active alarms", "", "", Page("alarms", "Alarm")),
    ("GET /problems", "listProblems", "List the recent refusals and losses, and what is stuck, newest first",
        "vhost all_vhosts since_ms reason kind destination", "", Page("problems", "RecentProblem")),
    ("GET /listeners", "listListeners", "List the listeners", "", "", Ok("Listeners")),
    ("GET /engines", "listEngines", "List the topic engines", "vhost", "", Ok("Engines")),
    ("GET /events", "listEvents", "Read broker events", "vhost after max", "", Ok("Events")),
    ("GET /views", "getViews", "Show the status that each protocol reports", "", "", Ok("Object")),
    ("GET /history", "getHistory", "Show the last hour of a vhost", "vhost since_ms", "", Ok("History")),
    ("GET /flow", "getFlow", "Show the paths of messages with their rates", "vhost max", "", Ok("Flow")),

    ("GET /queues", "listQueues", "List the queues",
        "vhost all_vhosts name nonempty unused", "", Page("queues", "Queue")),
    ("POST /queues", "declareQueue", "Declare a queue", "vhost", "NewQueue", Stored("Queue")),
    ("GET /queues/{name}", "getQueue", "Show a queue", "vhost", "", Ok("Queue")),
    ("DELETE /queues/{name}", "deleteQueue", "Delete a queue", "vhost if_unused if_empty", "", Ok("Removed")),
    ("POST /queues/{name}/purge", "purgeQueue", "Delete the ready messages", "vhost", "", Ok("Removed")),
    ("GET /queues/{name}/messages", "peekMessages", "Read messages without changing them",
        "vhost after max data_max search", "", Ok("Peeked")),
    ("GET /queues/{name}/messages/{seq}", "inspectMessage", "Show a message as each adaptor would deliver it",
        "vhost", "", Ok("Inspection")),
    ("DELETE /queues/{name}/messages/{seq}", "deleteMessage", "Delete one message", "vhost", "", Ok("Empty")),
    ("POST /queues/{name}/messages/{seq}/move", "moveMessage", "Move one message, or send a dead letter back",
        "vhost", "MoveOne", Ok("MovedOne")),
    ("GET /queues/{name}/history", "getQueueHistory", "Show the last hour of a queue",
        "vhost since_ms", "", Ok("History")),
    ("POST /queues/{name}/get", "getMessages", "Take and settle messages", "vhost", "Take", Ok("Taken")),
    ("POST /queues/{name}/move", "moveMessages", "Move messages to a queue", "vhost", "Move", Ok("Moved")),
    ("POST /queues/{name}/publish", "publishToQueue", "Publish to a queue",
        "vhost", "NewMessage", Ok("Published")),
    ("POST /queues/{name}/explain", "explainQueuePublish", "Show what a publish to a queue would meet",
        "vhost user", "NewMessage", Ok("Explanation")),

    ("GET /exchanges", "listExchanges", "List the exchanges",
        "vhost all_vhosts name kind", "", Page("exchanges", "Exchange")),
    ("POST /exchanges", "declareExchange", "Declare an exchange",
        "vhost", "NewExchange", Stored("Exchange")),
    ("GET /exchanges/{name}", "getExchange", "Show an exchange", "vhost", "", Ok("Exchange")),
    ("DELETE /exchanges/{name}", "deleteExchange", "Delete an exchange",
        "vhost if_unused", "", Ok("Removed")),
    ("POST /exchanges/{name}/publish", "publishToExchange", "Publish to an exchange",
        "vhost", "NewMessage", Ok("Published")),
    ("POST /exchanges/{name}/explain", "explainExchangePublish", "Show what a publish to an exchange would meet",
        "vhost user", "NewMessage", Ok("Explanation")),
    ("GET /bindings", "listBindings", "List the bindings",
        "vhost all_vhosts exchange queue", "", Page("bindings", "Binding")),
    ("POST /bindings", "addBinding", "Add a binding", "vhost", "NewBinding", Created("Empty")),
    ("DELETE /bindings", "deleteBinding", "Delete a binding", "vhost", "NewBinding", Ok("Empty")),

    ("GET /topics", "listTopics", "List the topics",
        "vhost all_vhosts name nonempty unused", "", Page("topics", "Topic")),
    ("POST /topics", "declareTopic", "Declare a topic", "vhost", "NewTopic", Stored("Topic")),
    ("DELETE /topics", "eraseMatchingTopics", "Erase and delete the topics that match a pattern",
        "vhost pattern", "", Ok("Erased")),
    ("GET /topics/{name}", "getTopic", "Show a topic and its groups", "vhost", "", Ok("TopicWithGroups")),
    ("PATCH /topics/{name}", "setRetention", "Change the retention", "vhost", "Retention", Ok("Topic")),
    ("DELETE /topics/{name}", "deleteTopic", "Delete a topic", "vhost", "", Ok("Removed")),
    ("GET /topics/{name}/messages", "peekEvents", "Read retained events",
        "vhost after max data_max search", "", Ok("Peeked")),
    ("GET /topics/{name}/messages/{offset}", "inspectEvent", "Show an event as each adaptor would deliver it",
        "vhost", "", Ok("Inspection")),
    ("DELETE /topics/{name}/messages", "clearTopic", "Remove all events", "vhost notify", "", Ok("Removed")),
    ("DELETE /topics/{name}/messages/{offset}", "deleteEvent", "Remove one event", "vhost notify", "", Ok("Removed")),
    ("GET /topics/{name}/history", "getTopicHistory", "Show the last hour of a topic",
        "vhost since_ms", "", Ok("History")),
    ("POST /topics/{name}/explain", "explainTopicPublish", "Show what a publish to a topic would meet",
        "vhost user client_id", "NewMessage", Ok("Explanation")),
    ("GET /retained", "listRetained", "List the retained messages by topic",
        "vhost topic after max data_max etags", "", Ok("RetainedPage")),
    ("POST /retained", "setRetained", "Publish a retained message to the topic in `key`",
        "vhost", "NewMessage", Ok("Published")),
    ("DELETE /retained", "clearRetained", "Clear a retained message", "vhost topic", "", Ok("Empty")),
    ("GET /groups", "listGroups", "List the consumer groups",
        "vhost all_vhosts topic", "", Page("groups", "Group")),
    ("GET /topics/{name}/groups/{group}", "getGroup", "Show a group", "vhost", "", Ok("Group")),
    ("DELETE /topics/{name}/groups/{group}", "deleteGroup", "Delete a group", "vhost", "", Ok("Empty")),
    ("GET /topics/{name}/groups/{group}/history", "getGroupHistory", "Show the last hour of a group",
        "vhost since_ms", "", Ok("History")),
    ("POST /topics/{name}/groups/{group}/seek", "seekGroup", "Move a group to a position",
        "vhost", "Position", Ok("Group")),
    ("PATCH /topics/{name}/groups/{group}", "setGroupRetry", "Change the delivery limit or retry schedule of a group",
        "vhost", "GroupRetry", Ok("Group")),
    ("GET /topics/{name}/groups/{group}/dead-letters", "listGroupDeadLetters", "Read the dead letters of a group",
        "vhost after max data_max", "", Ok("GroupDeadLetters")),
    ("POST /topics/{name}/groups/{group}/dead-letters/resend", "resendGroupDeadLetters",
        "Deliver all dead letters to the group again", "vhost", "", Ok("Resent")),
    ("DELETE /topics/{name}/groups/{group}/dead-letters", "discardGroupDeadLetters",
        "Remove all dead letters of a group", "vhost", "", Ok("Removed")),

    ("GET /routes", "listRoutes", "List the routes", "vhost", "", Page("routes", "Route")),
    ("POST /routes", "addRoute", "Add a route", "vhost", "NewRoute", Stored("Route")),
    ("GET /routes/{name}", "getRoute", "Show a route", "vhost", "", Ok("Route")),
    ("PATCH /routes/{name}", "changeRoute", "Change a route; `null` removes a setting", "vhost", "RouteChange", Ok("Route")),
    ("DELETE /routes/{name}", "deleteRoute", "Delete a route", "vhost force", "", Ok("Empty")),

    ("GET /job-queues", "listJobQueues", "List the job queues", "vhost", "", Page("queues", "JobQueue")),
    ("GET /job-queues/{name}", "getJobQueue", "Show a job queue", "vhost", "", Ok("JobQueue")),
    ("GET /job-queues/{name}/jobs", "listJobs", "List a queue's jobs, newest first",
        "vhost state offset max search etags", "", Ok("Jobs")),
    ("POST /job-queues/{name}/jobs", "addJob", "Add a job", "vhost", "NewJob", Created("JobState")),
    ("POST /job-queues/{name}/pause", "pauseJobQueue", "Pause a job queue", "vhost", "", Ok("Paused")),
    ("POST /job-queues/{name}/resume", "resumeJobQueue", "Resume a job queue", "vhost", "", Ok("Paused")),
    ("POST /job-queues/{name}/retry", "retryFailedJobs", "Run all failed jobs again", "vhost", "", Ok("Retried")),
    ("GET /jobs/{id}", "getJob", "Show a job", "vhost", "", Ok("Job")),
    ("DELETE /jobs/{id}", "deleteJob", "Delete a queued or failed job", "vhost", "", Ok("JobId")),
    ("POST /jobs/{id}/retry", "retryJob", "Run a finished job again", "vhost", "", Ok("JobState")),
    ("POST /jobs/{id}/promote", "promoteJob", "Make a delayed job ready", "vhost", "", Ok("JobState")),
    ("GET /schedules", "listSchedules", "List the job schedules",
        "vhost queue", "", Page("schedules", "Schedule")),
    ("GET /schedules/{name}", "getSchedule", "Show a job schedule with its job", "vhost", "", Ok("ScheduleDetails")),
    ("PUT /schedules/{name}", "setSchedule", "Create or change a job schedule",
        "vhost", "NewSchedule", Stored("Schedule")),
    ("DELETE /schedules/{name}", "deleteSchedule", "Delete a job schedule", "vhost", "", Ok("Empty")),

    ("GET /webhooks", "listWebhooks", "List the webhooks", "vhost id", "", Page("webhooks", "Webhook")),
    ("GET /agents", "listAgents", "List the agents", "vhost agent", "", Page("agents", "Agent")),
    ("GET /agent-tasks", "listAgentTasks", "List the 1,000 tasks that changed last",
        "vhost agent", "", Page("tasks", "AgentTask")),

    ("GET /connections", "listConnections", "List the connections",
        "vhost all_vhosts topic clients_only etags", "", Page("connections", "Connection")),
    ("GET /connections/{id}", "getConnection", "Show a connection", "vhost", "", Ok("Connection")),
    ("DELETE /connections/{id}", "closeConnection", "Close a connection", "vhost reason", "", Ok("Empty")),
    ("GET /consumers", "listConsumers", "List the consumers",
        "vhost all_vhosts queue topic group connection etags", "", Page("consumers", "Consumer")),

    ("GET /sessions", "listSessions", "List the sessions", "vhost search offset max etags", "", Ok("SessionPage")),
    ("DELETE /sessions", "deleteSession", "Delete a session", "vhost protocol id", "", Ok("Empty")),
    ("GET /sessions/totals", "getSessionTotals", "Count sessions and retained messages",
        "vhost", "", Ok("SessionTotals")),

    ("GET /schemas", "listSchemas", "List the payload schemas",
        "vhost all_vhosts", "", Page("schemas", "Schema")),
    ("GET /schemas/{name}", "getSchema", "Show a payload schema", "vhost", "", Ok("Schema")),
    ("PUT /schemas/{name}", "setSchema", "Set a payload schema", "vhost", "NewSchema", Stored("Schema")),
    ("DELETE /schemas/{name}", "deleteSchema", "Delete a payload schema", "vhost", "", Ok("Empty")),
    ("GET /policies", "listPolicies", "List the policies",
        "vhost all_vhosts", "", Page("policies", "Policy")),
    ("GET /policies/{name}", "getPolicy", "Show a policy", "vhost", "", Ok("Policy")),
    ("PUT /policies/{name}", "setPolicy", "Set a policy", "vhost", "NewPolicy", Stored("Policy")),
    ("DELETE /policies/{name}", "deletePolicy", "Delete a policy", "vhost", "", Ok("Empty")),
    ("GET /operator-policies", "listOperatorPolicies", "List the operator policies",
        "vhost all_vhosts", "", Page("operator_policies", "Policy")),
    ("GET /operator-policies/{name}", "getOperatorPolicy", "Show an operator policy",
        "vhost", "", Ok("Policy")),
    ("PUT /operator-policies/{name}", "setOperatorPolicy", "Set an operator policy",
        "vhost", "NewPolicy", Stored("Policy")),
    ("DELETE /operator-policies/{name}", "deleteOperatorPolicy", "Delete an operator policy",
        "vhost", "", Ok("Empty")),
    ("GET /limits", "getLimits", "Show the vhost's limits", "vhost", "", Ok("Limits")),
    ("PUT /limits", "setLimits", "Set the vhost's limits", "vhost", "NewLimits", Ok("Limits")),

    ("GET /users", "listUsers", "List the users (administrators only)", "", "", Page("users", "User")),
    ("GET /users/{name}", "getUser", "Show a user (administrators only)", "", "", Ok("User")),
    ("PUT /users/{name}", "setUser", "Create or update a user", "vhost", "NewUser", Stored("User")),
    ("DELETE /users/{name}", "deleteUser", "Delete a user", "purge", "", Ok("Empty")),
    ("GET /permissions", "listPermissions", "List permissions (administrators only)",
        "vhost user", "", Page("permissions", "Permission")),
    ("PUT /users/{name}/permissions", "setPermissions", "Set a user's permissions in a vhost",
        "vhost", "NewPermission", Stored("Permission")),
    ("DELETE /users/{name}/permissions", "deletePermissions", "Delete a user's permissions in a vhost",
        "vhost", "", Ok("Empty")),
    ("GET /topic-permissions", "listTopicPermissions", "List topic permissions (administrators only)",
        "vhost user", "", Page("topic_permissions", "TopicPermission")),
    ("PUT /users/{name}/topic-permissions/{exchange}", "setTopicPermissions", "Restrict routing keys",
        "vhost", "NewTopicPermission", Stored("TopicPermission")),
    ("DELETE /users/{name}/topic-permissions/{exchange}", "deleteTopicPermissions", "Allow all routing keys",
        "vhost", "", Ok("Empty")),
    ("GET /tokens", "listTokens", "List the tokens (administrators only)", "etags", "", Page("tokens", "Token")),
    ("POST /tokens", "createToken", "Create a token", "vhost", "NewToken", Created("TokenWithSecret")),
    ("POST /tokens/{name}/rotate", "rotateToken", "Replace a token's secret",
        "", "TokenRotation", Ok("TokenWithSecret")),
    ("PUT /tokens/{name}/scopes", "setTokenScopes", "Replace a token's scopes", "", "TokenScopes", Ok("Empty")),
    ("DELETE /tokens/{name}", "deleteToken", "Delete a token", "purge", "", Ok("Empty")),
    ("GET /vhosts", "listVhosts", "List the vhosts", "etags", "", Page("vhosts", "Vhost")),
    ("GET /vhosts/{name}", "getVhost", "Show a vhost", "", "", Ok("Vhost")),
    ("PUT /vhosts/{name}", "setVhost", "Create or update a vhost", "", "NewVhost", Stored("Vhost")),
    ("DELETE /vhosts/{name}", "deleteVhost", "Delete a vhost and all of its data", "", "", Ok("Empty")),

    ("POST /shards/{shard}/handover", "handOver", "Move a shard to another node", "node", "", Ok("Handover")),
    ]
};

/// Returns the description and the schema of a query parameter.
fn parameter(path: &str, name: &str) -> (&'static str, Value) {
    let of_sessions = path == "/sessions";
    match name {
        "search" if of_sessions => ("Only sessions whose id contains exactly this text.", text()),
        "max" if of_sessions => ("The maximum number of rows: 100 by default, and at most 1,000.", count()),
        "protocol" if of_sessions => ("The session's protocol.", text()),
        "id" if of_sessions => ("The session's id.", text()),
        "topic" if path == "/connections" => ("Only the subscribers of this topic.", text()),
        "topic" if path == "/retained" => ("The topic. A list also takes a pattern.", text()),
        "after" if path == "/retained" => ("The last topic of the previous page.", text()),
        "search" if path.ends_with("/messages") => (
            "Only messages whose payload, key, attributes or headers contain this text, or the message `#NUMBER`.",
            text(),
        ),
        "search" if path.ends_with("/jobs") => {
            ("Only jobs whose id, name, error or data contain this text.", text())
        }
        "user" if path.ends_with("/explain") => {
            ("The user or token that publishes. The default is the caller.", text())
        }
        "client_id" if path.ends_with("/explain") => {
            ("Publish as an MQTT client with this client id.", text())
        }
        "since_ms" if path == "/problems" => {
            ("Lists and counts only what has occurred since this Unix time.", count())
        }
        "etags" => ("Add `etags`, which has the entity tag of each row's object under its URL.", boolean()),
        "clients_only" => ("Leave out the server's own connections, such as those of routes.", boolean()),
        "vhost" => ("The vhost. The default is that of the listener.", text()),
        "all_vhosts" => ("Cover every vhost that the user may enter.", boolean()),
        "search" => ("Only rows whose names contain this text, in any letter case.", text()),
        "sort" => ("A field such as `name`, or `-rates.published` for descending order.", text()),
        "offset" => ("The number of rows to skip.", count()),
        "max" => ("The maximum number of rows or nodes.", count()),
        "after" => ("The sequence number or offset to start after.", count()),
        "data_max" => ("The maximum number of bytes of each payload.", count()),
        "since_ms" => ("Only samples after this Unix time.", count()),
        "connection" => ("Only the consumers of the connection with this id.", count()),
        "agent" => ("Only this agent.", text()),
        "name" => ("A pattern for the whole name, in which `*` matches any text.", text()),
        "pattern" => ("A topic pattern, such as `tenants.acme.#`.", text()),
        "nonempty" => ("Only objects that hold messages.", boolean()),
        "unused" => ("Only objects without consumers or subscribers.", boolean()),
        "notify" => ("Publish the event `framegate.history.removed` to the topic.", boolean()),
        "if_unused" => ("Fail if the object has consumers or bindings.", boolean()),
        "purge" => ("Also delete the webhooks and agents of this name.", boolean()),
        "if_empty" => ("Fail if the queue has messages.", boolean()),
        "force" => ("Delete the route even if its backlog has messages.", boolean()),
        "reason" => ("The text that the client receives.", text()),
        "node" => ("The standby that takes the shard.", text()),
        _ => ("Only rows in which the field of this name has this value.", text()),
    }
}

pub(super) fn add(document: &mut Document) {
    for row in OPERATIONS {
        let (method, path) = row.0.split_once(' ').unwrap_or_default();
        document.add(method, &format!("/admin/v1{path}"), operation(method, path, *row));
    }
    let this = Operation::new("getOpenApi", "Show this document").unauthenticated();
    document.add("GET", "/admin/v1/openapi.json", this.response(200, "Success", [(JSON, schema("Object"))]));
}

fn operation(method: &str, path: &str, (_, id, summary, parameters, body, returns): Row) -> Operation {
    let mut operation = Operation::new(id, summary);
    for name in path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}')) {
        operation = operation.path(name, "Percent-encoded, including any slash.", text());
    }
    let paging = if matches!(returns, Returns::Page(..)) { "search sort offset max" } else { "" };
    for name in parameters.split_whitespace().chain(paging.split_whitespace()) {
        let (description, schema) = parameter(path, name);
        let is_required =
            matches!((path, name), (_, "node") | ("/topics", "pattern") | ("/sessions", "protocol" | "id"))
                || (id, name) == ("clearRetained", "topic");
        let add = if is_required { Operation::required_query } else { Operation::query };
        operation = add(operation, name, description, schema);
    }
    let has_subject =
        path.contains('{') && !path.starts_with("/shards") || matches!(id, "deleteSession" | "clearRetained");
    if method != "GET" && has_subject {
        operation =
            operation.header("If-Match", "Fail with 412 unless the object has this entity tag.", text());
    }
    if matches!(returns, Returns::Stored(_)) || id == "createToken" {
        operation = operation.header("If-None-Match", "Fail with 412 if the object exists.", one_of(&["*"]));
    }
    if !body.is_empty() {
        operation =
            operation.body(!matches!(body, "MoveOne" | "NewVhost" | "TokenRotation"), [(JSON, schema(body))]);
    }
    let (statuses, schema): (&[u16], _) = match returns {
        Returns::Ok(name) => (&[200], schema(name)),
        Returns::Created(name) => (&[201], schema(name)),
        Returns::Stored(name) => (&[200, 201], schema(name)),
        Returns::Page(member, name) => {
            let mut page = record(&[(list(schema(name)), member), (count(), "total")]);
            if member == "topics" {
                page["properties"]["partial"] = boolean();
            }
            if parameters.ends_with("etags") {
                page["properties"]["etags"] = etags();
            }
            (&[200], page)
        }
    };
    for &status in statuses {
        let description = if status == 201 { "Created" } else { "Success" };
        operation = operation.response(status, description, [(JSON, schema.clone())]);
    }
    operation.error_responses("Problem", &[400, 401, 403, 404, 408, 409, 412, 413, 429, 501, 503, 504])
}
