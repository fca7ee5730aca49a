"""Creates the objects that can be stored since 0.1.1: vhosts, users, tokens, policies and routes."""

import base64
import hashlib
from typing import Any

from objects import DAY_MS, Writer, event
from server import TOKEN, wait_until

PASSWORD = "pässword"
SALT = b"salt"


def basic(user: str, password: str = PASSWORD) -> str:
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def permission(vhost: str, configure: str = ".*", write: str = ".*", read: str = ".*") -> dict[str, str]:
    return {"vhost": vhost, "configure": configure, "write": write, "read": read}


class ManagementWriter(Writer):
    """Writes the objects of `Writer` too. Its accounts belong to the stored vhost `PREFIX-shop`."""

    def write_all(self) -> list[dict[str, Any]]:
        super().write_all()
        for step in [self.vhosts, self.users, self.tokens, self.policies, self.routes]:
            step(self.prefix)
        return self.checks

    def write_expiring_token(self) -> list[dict[str, Any]]:
        self.check_as(self.create_token(self.prefix, expires_in_ms=DAY_MS), "GET /admin/v1/whoami")
        return self.checks

    def admin(self, method: str, path: str, body: Any = None) -> Any:
        return self.call("http", f"{method} /admin/v1/{path}", body)

    def check_admin(self, *paths: str) -> None:
        for path in paths:
            self.check("http", f"GET /admin/v1/{path}")

    def check_as(self, authorization: str, request: str, body: Any = None, listener: str = "http") -> None:
        """Records the status of a request, which may be a refusal."""
        self.checks.append({"listener": listener, "request": request, "body": body, "authorization": authorization})

    def create_token(self, name: str, **fields: Any) -> str:
        return "Bearer " + self.admin("POST", "tokens", {"name": name, **fields})["token"]

    def fill(self, vhost: str, queue: str, count: int, **settings: Any) -> None:
        self.admin("POST", f"queues?vhost={vhost}", {"name": queue, **settings})
        for number in range(count):
            self.admin("POST", f"queues/{queue}/publish?vhost={vhost}", {"data": f"{vhost} {number}"})

    def check_keys(self, authorization: str, vhost: str) -> None:
        """Publishes with a routing key that the topic permission allows, and with one that it does not."""
        for key in ["orders.eu", "audit.eu"]:
            message = {"properties": {}, "routing_key": key, "payload": "x", "payload_encoding": "string"}
            self.check_as(authorization, f"POST /api/exchanges/{vhost}/amq.topic/publish", message, "amqp-http")

    def vhosts(self, p: str) -> None:
        shop = f"{p}-shop"
        self.admin("PUT", f"vhosts/{shop}", {"description": "stored", "tags": ["eu"], "default_queue_type": "quorum"})
        self.admin("PUT", f"limits?vhost={shop}", {"queues_max": 2, "connections_max": 50})
        self.fill(shop, "orders", 2)
        self.fill(shop, "audit", 1)
        self.call("http", f"POST /v1/topics/news/events?vhost={shop}", event(1))
        self.check_admin(f"vhosts/{shop}", f"limits?vhost={shop}", f"queues/orders/messages?vhost={shop}",
                         f"topics/news/messages?vhost={shop}")
        self.check_as(f"Bearer {TOKEN}", f"POST /admin/v1/queues?vhost={shop}", {"name": "third"})
        for vhost in [f"{p}-deleted", f"{p}-recreated"]:
            self.admin("PUT", f"vhosts/{vhost}", {})
            self.fill(vhost, "old", 1)
            self.admin("DELETE", f"vhosts/{vhost}")
        self.admin("PUT", f"vhosts/{p}-recreated", {})
        self.fill(f"{p}-recreated", "new", 1)
        self.check_admin(f"vhosts?search={p}-", f"queues?vhost={p}-recreated")
        # The settings of a configured vhost and the cluster's name are stored too.
        configured = "tenant" if p == "log" else "%2F"
        self.admin("PUT", f"vhosts/{configured}", {"description": p})
        self.check_admin(f"vhosts/{configured}")
        self.call("amqp-http", "PUT /api/cluster-name", {"name": p})
        self.check("amqp-http", "GET /api/cluster-name")

    def users(self, p: str) -> None:
        shop, ann = f"{p}-shop", f"{p}-ann"
        self.admin("PUT", f"users/{ann}", {
            "password": "replaced", "tags": ["management"], "connections_max": 20, "channels_max": 30,
            "permissions": [permission(shop, "^orders", r"^(orders|amq\.topic)", "^(?!audit)"), permission("tenant")],
        })
        self.admin("PUT", f"users/{ann}", {"password": PASSWORD})
        self.admin("DELETE", f"users/{ann}/permissions?vhost=tenant")
        keys = {"write": "^orders", "read": "^news"}
        self.admin("PUT", f"users/{ann}/topic-permissions/amq.topic?vhost={shop}", keys)
        for algorithm in ["sha256", "sha512", "md5"]:
            digest = base64.b64encode(SALT + hashlib.new(algorithm, SALT + PASSWORD.encode()).digest()).decode()
            self.admin("PUT", f"users/{p}-{algorithm}", {
                "password_hash": f"{algorithm}:{digest}", "tags": ["administrator"], "permissions": [permission("*")],
            })
            self.check_as(basic(f"{p}-{algorithm}"), f"GET /admin/v1/queues?vhost={shop}")
        self.admin("PUT", f"users/{p}-certificate", {"password": None})
        self.admin("PUT", f"users/{p}-deleted", {"password": PASSWORD})
        self.admin("DELETE", f"users/{p}-deleted")
        self.check_admin(f"users?search={p}-", f"permissions?user={ann}", f"topic-permissions?user={ann}")
        self.check("amqp-http", f"GET /api/users/{ann}")
        for login in [basic(ann), basic(ann, "replaced"), basic(f"{p}-certificate"), basic(f"{p}-deleted")]:
            self.check_as(login, "GET /admin/v1/whoami")
        self.check_as(basic(ann), "GET /admin/v1/users")
        for queue in ["orders", "audit"]:
            self.check_as(basic(ann), f"POST /v1/queues/{queue}/events?vhost={shop}", event(1))
            self.check_as(basic(ann), f"GET /v1/queues/{queue}/events?vhost={shop}&max=1&ack=auto")
        self.check_keys(basic(ann), shop)
        for password, vhost in [(PASSWORD, shop), ("replaced", shop), (PASSWORD, "tenant")]:
            self.check("messagex", "AUTH", {"username": ann, "password": password, "vhost": vhost})

    def tokens(self, p: str) -> None:
        shop = f"{p}-shop"
        token = self.create_token(
            f"{p}-app", tags=["management"], expires_in_ms=DAY_MS,
            permissions=[permission(shop, "", r"^(orders|amq\.topic)", "")],
            topic_permissions=[{"vhost": shop, "exchange": "amq.topic", "write": "^orders", "read": ""}])
        monitor = self.create_token(f"{p}-monitor", tags=["monitoring"], permissions=[permission("*", "", "", "")])
        deleted = self.create_token(f"{p}-revoked")
        self.admin("DELETE", f"tokens/{p}-revoked")
        self.check_admin(f"tokens?search={p}-")
        self.check_as(deleted, "GET /admin/v1/whoami")
        for login in [token, monitor]:
            self.check_as(login, f"GET /admin/v1/queues?vhost={shop}")
            self.check_as(login, f"POST /v1/queues/orders/events?vhost={shop}", event(2))
        self.check_keys(token, shop)

    def policies(self, p: str) -> None:
        vhost = f"{p}-policies"
        self.admin("PUT", f"vhosts/{vhost}", {})
        for kind, name, pattern, apply_to, priority, definition in [
            ("policies", "cap", "^capped", "queues", 2,
             {"max-length": 5, "max-length-bytes": 9999, "overflow": "drop-head", "message-ttl": DAY_MS,
              "expires": 2 * DAY_MS, "consumer-timeout": 60_000, "dead-letter-exchange": "",
              "dead-letter-routing-key": "dead", "ha-mode": "all"}),
            ("policies", "outranked", "^capped", "classic_queues", 1, {"max-length": 1}),
            ("policies", "retain", "^news", "topics", 0, {"max-age": "7D", "max-length": 100}),
            ("policies", "alternate", "^unrouted", "exchanges", 0, {"alternate-exchange": "amq.fanout"}),
            ("policies", "deleted", "^capped", "all", 9, {"max-length": 1}),
            ("operator-policies", "cap", "^capped", "queues", 0, {"max-length": 2}),
        ]:
            policy = {"pattern": pattern, "apply_to": apply_to, "priority": priority, "definition": definition}
            self.admin("PUT", f"{kind}/{name}?vhost={vhost}", policy)
        self.admin("DELETE", f"policies/deleted?vhost={vhost}")
        # RabbitMQ would pass over the first of these, because none of its keys applies to a classic queue.
        for name, priority, definition in [("limit", 2, {"delivery-limit": 3}), ("length", 1, {"max-length": 7})]:
            policy = {"pattern": "^imported", "apply-to": "all", "priority": priority, "definition": definition}
            self.call("amqp-http", f"PUT /api/policies/{vhost}/{name}", policy)
        for queue, count in [("dead", 0), ("capped", 3), ("imported", 0)]:
            self.fill(vhost, queue, count)
        self.admin("POST", f"topics?vhost={vhost}", {"name": "news"})
        self.admin("PATCH", f"topics/news?vhost={vhost}", {"bytes_max": 50_000})
        self.admin("POST", f"exchanges?vhost={vhost}", {"name": "unrouted", "kind": "direct"})
        paths = ["policies", "operator-policies", "queues", "topics/news", "exchanges/unrouted"]
        self.check_admin(*(f"{path}?vhost={vhost}" for path in paths))
        # The limit still dead-letters the oldest message.
        self.check_as(f"Bearer {TOKEN}", f"POST /admin/v1/queues/capped/publish?vhost={vhost}", {"data": "new"})
        for _ in range(2):
            self.check("http", f"GET /v1/queues/dead/events?vhost={vhost}&max=1&wait=20&ack=auto")

    def routes(self, p: str) -> None:
        vhost = f"{p}-routes"
        self.admin("PUT", f"vhosts/{vhost}", {})
        # Full targets keep an event in the backlog of their route.
        for queue in ["full", "draining"]:
            self.fill(vhost, queue, 0, length_max=1, overflow="reject-publish")
        for route in [
            {"name": "full", "from": "topic:orders.#", "to": "queue:full", "filter": "id <> 'e1'"},
            {"name": "draining", "from": "topic:orders.*", "to": "queue:draining", "filter": "id <> 'e0'"},
            {"from": "queue:inbox", "to": "jobs:mail"},
            {"name": "deleted", "from": "jobs:old", "to": "topic:old"},
        ]:
            self.admin("POST", f"routes?vhost={vhost}", route)
        for number in range(3):
            self.call("http", f"POST /v1/topics/orders.eu/events?vhost={vhost}", event(number))
        wait_until("two blocked routes", lambda: 2 == sum(
            route["state"] == "blocked" for route in self.admin("GET", f"routes?vhost={vhost}")["routes"]))
        for name in ["draining", "deleted"]:
            self.admin("DELETE", f"routes/{name}?vhost={vhost}")
        self.check_admin(f"routes?vhost={vhost}")
        self.check_as(f"Bearer {TOKEN}", f"POST /v1/queues/inbox/events?vhost={vhost}", event(3))
        for queue in ["full", "full", "draining", "draining", "mail"]:
            self.check("http", f"GET /v1/queues/{queue}/events?vhost={vhost}&max=1&wait=20&ack=auto")
