"""Routes that no OpenAPI document lists, above all RabbitMQ's management API, as listener, request and body.

RabbitMQ's management API answers alike for a missing object and a missing route, so the requests create their objects
first and delete them last.
"""

from typing import Any

Route = tuple[str, str, Any]


def api(method: str, paths: str, body: Any = None) -> list[Route]:
    return [("amqp-http", f"{method} /api/{path}", body) for path in paths.split()]


LISTENERS = ["http", "eventmesh-http", "eventmesh-admin", "eventmesh-ws", "eventmesh-a2a", "messagex-http"]
POLICIES = "policies/%2F/p operator-policies/%2F/p"
LIMITS = ("vhost-limits/v/max-queues vhost-limits/v/max-connections "
          "user-limits/u/max-channels user-limits/u/max-connections")
BINDINGS = "bindings/%2F/e/e/q/q bindings/%2F/e/e/e/amq.fanout"
KEYED_BINDINGS = "bindings/%2F/e/e/q/q/k bindings/%2F/e/e/e/amq.fanout/k"
TOPIC_PERMISSION = {"exchange": "amq.topic", "write": ".*", "read": ".*"}

MANAGEMENT_ROUTES: list[Route] = [
    *[(listener, "GET /clusterz", None) for listener in LISTENERS],
    ("http", "GET /admin/v1/shards/0/backup", None),
    *api("PUT", "cluster-name", {"name": "c"}),
    *api("PUT", "vhosts/v queues/%2F/q", {"durable": True}),
    *api("PUT", "users/u", {"password": "p", "tags": ""}),
    *api("PUT", "permissions/v/u", {"configure": ".*", "write": ".*", "read": ".*"}),
    *api("PUT", "topic-permissions/v/u", TOPIC_PERMISSION),
    *api("PUT", "exchanges/%2F/e", {"type": "direct"}),
    *api("PUT", POLICIES, {"pattern": "^q$", "apply-to": "queues", "definition": {"max-length": 9}}),
    *api("PUT", LIMITS, {"value": 9}),
    *api("POST", BINDINGS, {"routing_key": "k"}),
    *api("POST", "exchanges/%2F/e/publish",
         {"properties": {}, "routing_key": "k", "payload": "x", "payload_encoding": "string"}),
    *api("POST", "queues/%2F/q/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}),
    *api("POST", "definitions definitions/v", {"queues": []}),
    *api("GET", "overview whoami cluster-name nodes nodes/g0 healthchecks/node aliveness-test/%2F parameters"),
    *api("GET", "health/checks/alarms health/checks/local-alarms health/checks/virtual-hosts"),
    *api("GET", "health/checks/port-listener/1 health/checks/protocol-listener/amqp"),
    *api("GET", "vhosts vhosts/v vhosts/v/permissions vhosts/v/topic-permissions"),
    *api("GET", "vhosts/v/connections vhosts/v/channels"),
    *api("GET", "users users/u users/u/permissions users/u/topic-permissions"),
    *api("GET", "permissions permissions/v/u topic-permissions topic-permissions/v/u"),
    *api("GET", "exchanges exchanges/%2F exchanges/%2F/e"),
    *api("GET", "exchanges/%2F/e/bindings/source exchanges/%2F/e/bindings/destination"),
    *api("GET", "queues queues/%2F queues/%2F/q queues/%2F/q/bindings"),
    *api("GET", f"bindings bindings/%2F {BINDINGS} {KEYED_BINDINGS}"),
    *api("GET", f"policies policies/%2F operator-policies operator-policies/%2F {POLICIES}"),
    *api("GET", "vhost-limits vhost-limits/v user-limits user-limits/u definitions definitions/v"),
    *api("GET", "connections connections/username/u channels consumers consumers/v"),
    # A connection's name contains its port. Status 405 shows that these paths exist.
    *api("PATCH", "connections/x connections/x/channels channels/x", {}),
    *api("DELETE", f"connections/username/u {LIMITS} {POLICIES} {KEYED_BINDINGS}"),
    *api("DELETE", "queues/%2F/q/contents queues/%2F/q exchanges/%2F/e topic-permissions/v/u/amq.topic"),
    *api("PUT", "topic-permissions/v/u", TOPIC_PERMISSION),
    *api("DELETE", "topic-permissions/v/u permissions/v/u users/u vhosts/v"),
    *[("http", f"GET {path}", None) for path in ["/v1/client.js", "/mqtt", "/metrics/per-object", "/metrics/detailed"]],
    *api("GET", "health/checks/is-in-service health/checks/ready-to-serve-clients"),
    *api("GET", "health/checks/node-is-quorum-critical"),
    *api("GET", "version feature-flags deprecated-features deprecated-features/used"),
    *api("PUT", "feature-flags/quorum_queue/enable", {}),
    *api("PUT", "global-parameters/cluster_name", {"value": "c"}),
    *api("GET", "global-parameters global-parameters/cluster_name users/without-permissions queues/detailed"),
    *api("GET", "parameters/shovel parameters/shovel/%2F"),
    *api("POST", "users/bulk-delete", {"users": []}),
    ("amqp-http", "GET /", None),
    *api("GET", "health/checks/certificate-expiration/1/days"),
    *[("health", f"GET /{path}", None) for path in ["healthz", "readyz", "clusterz", "metrics"]],
    # These requests are not signed. Status 401 shows that their routes exist.
    *[("pusher", f"GET /apps/1/{path}", None) for path in ["channels", "channels/x", "channels/presence-x/users"]],
    *[("pusher", f"POST /apps/1/{path}", {}) for path in ["events", "batch_events", "users/x/terminate_connections"]],
    ("pusher", "GET /app/app-key", None),
]
