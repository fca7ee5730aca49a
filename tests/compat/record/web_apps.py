"""Creates the objects that 0.1.3 added: schemas, revocations, pattern webhooks, grants and Pusher's events."""

import base64
import hashlib
import hmac
import json
from datetime import UTC, datetime
from typing import Any

from management import permission
from objects import event
from server import TOKEN, wait_until
from sessions import SessionWriter

# These match server.toml.
JWT_SECRET = b"a shared secret of 32 bytes or more"
PUSHER_SECRET = b"app-secret"
ADMIN = f"Bearer {TOKEN}"


def year_s(year: int) -> int:
    """Returns noon on the year's first day, which is when the recorder starts the server's clock."""
    return int(datetime(year, 1, 1, 12, tzinfo=UTC).timestamp())


def jwt(subject: str, scope: str) -> str:
    """Returns the authorization of a token that is valid both at the recorder's time and at that of the tests."""
    def encode(content: bytes) -> str:
        return base64.urlsafe_b64encode(content).decode().rstrip("=")

    claims = {"iss": "compat", "aud": "framegate", "sub": subject, "scope": scope,
              "iat": year_s(2020), "exp": year_s(2300)}
    text = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "HS256"}, claims])
    return f"Bearer {text}.{encode(hmac.digest(JWT_SECRET, text.encode(), 'sha256'))}"


class WebAppWriter(SessionWriter):
    """Writes the objects of `SessionWriter` too. tests/wire/releases/data.rs resumes the pattern webhook."""

    def write_all(self) -> list[dict[str, Any]]:
        super().write_all()
        for step in [self.schemas, self.revocations, self.pattern_webhook, self.pusher_events, self.rotated_token,
                     self.default_delivery_limit]:
            step(self.prefix)
        return self.checks

    def schemas(self, p: str) -> None:
        vhost = f"{p}-schemas"
        self.admin("PUT", f"vhosts/{vhost}", {})
        schema = {"type": "object", "required": ["total"], "properties": {"day": {"format": "date"}}}
        for name, options in [
            ("orders", {"pattern": "orders.#"}),
            ("trial", {"pattern": "trial.*", "mode": "warn"}),
            ("work", {"pattern": "work.*", "apply_to": "queues"}),
            ("deleted", {"pattern": "#"}),
        ]:
            self.admin("PUT", f"schemas/{name}?vhost={vhost}", {"schema": schema, **options})
        self.admin("DELETE", f"schemas/deleted?vhost={vhost}")
        self.check_admin(f"schemas?vhost={vhost}")
        for data in [{"total": 1}, {}, {"total": 1, "day": "soon"}]:
            self.check_as(ADMIN, f"POST /v1/topics/orders.eu/events?vhost={vhost}", data)
        self.fill(vhost, "work.eu", 0)
        for target in ["topics/trial.eu", "topics/work.eu", "queues/work.eu"]:
            self.check_as(ADMIN, f"POST /v1/{target}/events?vhost={vhost}", {})

    def revocations(self, p: str) -> None:
        """The release stores a revocation without `vhost` as one in the listener's vhost."""
        self.call("http", f"POST /v1/users/jwt:{p}-banned/revoke")
        self.call("http", f"POST /v1/users/jwt:{p}-moved/revoke?vhost=tenant&ttl=86400")
        for user in ["banned", "moved", "welcome"]:
            for vhost in ["%2F", "tenant"]:
                login = jwt(f"{p}-{user}", "write:vhost:*")
                self.check_as(login, f"POST /v1/topics/{p}.chat/events?vhost={vhost}", {})

    def pattern_webhook(self, p: str) -> None:
        pattern = f"{p}.rooms.*"
        self.paused_pattern_webhook(jwt(f"{p}-archiver", f"read:topic:{pattern}"), pattern, f"{p}.rooms.stored")

    def paused_pattern_webhook(self, login: str, pattern: str, topic: str) -> None:
        """No recorded request logs in as the owner, so only the stored grant lets the webhook deliver."""
        definition = {"config": {"topic": pattern}, "sink": self.url, "handshake": False, "maxInflight": 1}
        with self.server.open("http", "POST /v1/subscriptions", definition, login) as response:
            assert response.status == 201, response.read()
            webhook = json.load(response)["id"]
        self.call("http", f"POST /v1/subscriptions/{webhook}/pause")
        groups = f"groups?search=webhook-{webhook}"
        wait_until("the pause", lambda: not any(group["members"] for group in self.admin("GET", groups)["groups"]))
        self.call("http", f"POST /v1/topics/{topic}/events", event(1))
        self.check("http", f"GET /v1/subscriptions/{webhook}")

    def pusher_events(self, p: str) -> None:
        path, body = "/apps/1/events", {"name": "shipped", "channels": [f"{p}-orders"], "data": '{"item":"teapot"}'}
        digest = hashlib.md5(json.dumps(body, separators=(",", ":")).encode()).hexdigest()
        query = f"auth_key=app-key&auth_timestamp={year_s(2200)}&auth_version=1.0&body_md5={digest}"
        signature = hmac.digest(PUSHER_SECRET, f"POST\n{path}\n{query}".encode(), "sha256").hex()
        self.call("pusher", f"POST {path}?{query}&auth_signature={signature}", body)
        self.check("http", f"GET /v1/topics/pusher.1.{p}-orders/history")

    def rotated_token(self, p: str) -> None:
        name = f"rotated-{p}"
        replaced = self.create_token(name, tags=["management"], permissions=[permission("/")])
        current = "Bearer " + self.admin("POST", f"tokens/{name}/rotate", {})["token"]
        for login in [replaced, current]:
            self.check_as(login, "GET /admin/v1/whoami")

    def default_delivery_limit(self, p: str) -> None:
        vhost = f"{p}-quorum"
        self.admin("PUT", f"vhosts/{vhost}", {})
        arguments = {"x-queue-type": "quorum", "x-dead-letter-exchange": "amq.fanout"}
        self.call("amqp-http", f"PUT /api/queues/{vhost}/work", {"durable": True, "arguments": arguments})
        self.check_admin(f"queues/work?vhost={vhost}")
