"""Creates the objects that 0.1.4 added, and the patterns that later releases read differently as new input."""

from typing import Any

from management import PASSWORD, basic, permission
from objects import event
from paho.mqtt import publish
from paho.mqtt.client import CallbackAPIVersion, Client
from server import wait_until
from web_apps import ADMIN, WebAppWriter, jwt

# The label is too long for DNS, so the resolver fails without sending a query.
UNRESOLVABLE_HOST = "x" * 64 + ".invalid"


class AccessWriter(WebAppWriter):
    """Writes the objects of `WebAppWriter` too. tests/wire/releases/data.rs resumes the webhook and the sessions."""

    def write_all(self) -> list[dict[str, Any]]:
        super().write_all()
        # Removals come last, so that their erasure is still pending in the log.
        for step in [self.unanchored_permissions, self.topic_rules, self.policy_patterns, self.wide_grant,
                     self.revoked_administrators, self.untrusted_sessions, self.bridges, self.unchecked_formats,
                     self.removals]:
            step(self.prefix)
        return self.checks

    def write_expiring_revocation(self) -> list[dict[str, Any]]:
        self.call("http", f"POST /v1/users/jwt:{self.prefix}/revoke?ttl=3600")
        login = jwt(self.prefix, "write:vhost:*")
        with self.server.open("http", "POST /v1/topics/filler/events", {}, login) as response:
            assert response.status == 401, response.status
        self.check_as(login, "POST /v1/topics/filler/events", {})
        return self.checks

    def check_topics(self, login: str, vhost: str, topics: list[str]) -> None:
        """Creates the topics, and records whether `login` may read and write each."""
        for topic in topics:
            self.call("http", f"POST /v1/topics/{topic}/events?vhost={vhost}", {})
            self.check_as(login, f"GET /v1/topics/{topic}/history?vhost={vhost}")
            self.check_as(login, f"POST /v1/topics/{topic}/events?vhost={vhost}", {})

    def unanchored_permissions(self, p: str) -> None:
        """The admin API stores these patterns as they are, so `orders` also matches `payroll.orders`."""
        vhost, name = f"{p}-unanchored", f"clerk-{p}"
        self.admin("PUT", f"vhosts/{vhost}", {})
        permissions = [permission(vhost, configure="", write="eu$", read="orders")]
        self.admin("PUT", f"users/{name}", {"password": PASSWORD, "permissions": permissions})
        for login in [basic(name), self.create_token(f"report-{p}", permissions=permissions)]:
            self.check_topics(login, vhost, ["orders", "payroll.orders", "orders.eu", "payroll"])
        self.check_admin(f"permissions?user={name}", f"tokens?search=report-{p}")

    def topic_rules(self, p: str) -> None:
        """The release warns of the rule with slashes, which denies only the topic of exactly that name."""
        name = f"display-{p}"
        rules = ["deny tele/door/front", "deny tele.safe.#", "write status.{username}", "read #"]
        self.admin("PUT", f"users/{name}", {"password": PASSWORD, "topic_rules": rules})
        topics = ["tele.door.front", "tele%2Fdoor%2Ffront", "tele.safe.code", f"status.{name}"]
        self.check_topics(basic(name), "%2F", topics)
        self.check_admin(f"users/{name}")

    def policy_patterns(self, p: str) -> None:
        """A policy's pattern is an unanchored regular expression, so `audit.#` does not match `audit.eu`."""
        vhost = f"{p}-patterns"
        self.admin("PUT", f"vhosts/{vhost}", {})
        for name, pattern in [("audit", "audit.#"), ("orders", "orders")]:
            policy = {"pattern": pattern, "apply_to": "topics", "definition": {"max-age": "30D"}}
            self.admin("PUT", f"policies/{name}?vhost={vhost}", policy)
        self.check_admin(f"policies?vhost={vhost}")
        for topic in ["audit.eu", "payroll.orders"]:
            self.call("http", f"POST /v1/topics/{topic}/events?vhost={vhost}", event(1))
            self.check_admin(f"topics/{topic}?vhost={vhost}")

    def wide_grant(self, p: str) -> None:
        """In the release's scopes, `*` also matches dots."""
        login = jwt(f"{p}-recorder", f"read:topic:{p}.rooms.*")
        self.paused_pattern_webhook(login, f"{p}.rooms.*.staff", f"{p}.rooms.stored.staff")

    def revoked_administrators(self, p: str) -> None:
        """Without `vhost`, a revocation refuses the whole token."""
        for user, query in [("dismissed", ""), ("suspended", "?ttl=86400"), ("transferred", "?vhost=tenant")]:
            self.call("http", f"POST /v1/users/jwt:{p}-{user}/revoke{query}")
            login = jwt(f"{p}-{user}", "tag:administrator write:vhost:*")
            self.check_as(login, "GET /admin/v1/users")
            self.check_as(login, f"POST /v1/topics/{p}.chat/events?vhost=tenant", {})

    def untrusted_sessions(self, p: str) -> None:
        """Leaves a command in the sessions of an anonymous client, of an `anonymous_user` and of a browser."""
        browser = jwt(f"{p}-page", f"subscribe:topic:{p}-cmnd.#").removeprefix("Bearer ")
        for name, listener, token in [("plug", "mqtt", None), ("lamp", "devices", None), ("page", "mqtt", browser)]:
            self.subscribe_and_leave(f"{name}-{p}", f"{p}-cmnd/{name}", listener, token)
            host, port = self.server.address("mqtt")
            publish.single(f"{p}-cmnd/{name}", "on", qos=1, hostname=host, port=port)
            self.check_admin(f"sessions?search={name}-{p}")

    def subscribe_and_leave(self, client_id: str, topic: str, listener: str, token: str | None) -> None:
        client = Client(CallbackAPIVersion.VERSION2, client_id, clean_session=False)
        if token:
            client.username_pw_set("jwt", token)
        granted: list[Any] = []
        client.on_subscribe = lambda *reply: granted.extend(reply[3])
        client.connect(*self.server.address(listener))
        self.run_until(client, "CONNACK", client.is_connected)
        client.subscribe(topic, 1)
        self.run_until(client, "SUBACK", lambda: granted)
        assert granted == [1], granted
        client.disconnect()
        listed = f"sessions?search={client_id}"
        wait_until("the client to leave", lambda: not self.admin("GET", listed)["sessions"][0]["connection"])

    def bridges(self, p: str) -> None:
        """The bridges never connect, so an event stays in the backlog."""
        vhost = f"{p}-bridges"
        self.admin("PUT", f"vhosts/{vhost}", {})
        url = f"mqtts://site:secret@{UNRESOLVABLE_HOST}?keep_alive=60"
        for route in [
            {"name": "up", "from": "topic:tele.#", "to": "topic:site.tele.#", "to_url": url, "prefetch": 7},
            {"name": "down", "from": "topic:site.cmnd.#", "from_url": f"{url}&qos=0", "to": "topic:cmnd.#"},
        ]:
            # `admin` would take the route's `error` for a failed request.
            with self.server.open("http", f"POST /admin/v1/routes?vhost={vhost}", route) as response:
                assert response.status == 201, response.read()
        self.call("http", f"POST /v1/topics/tele.plug/events?vhost={vhost}", event(1))
        self.check_admin(f"routes?vhost={vhost}")

    def unchecked_formats(self, p: str) -> None:
        vhost = f"{p}-formats"
        self.admin("PUT", f"vhosts/{vhost}", {})
        schema = {"required": ["day"], "properties": {"day": {"format": "date"}}}
        self.admin("PUT", f"schemas/days?vhost={vhost}", {"pattern": "days", "schema": schema, "check_formats": False})
        self.check_admin(f"schemas?vhost={vhost}")
        for data in [{"day": "soon"}, {}]:
            self.check_as(ADMIN, f"POST /v1/topics/days/events?vhost={vhost}", data)

    def removals(self, p: str) -> None:
        for topic, query in [(f"{p}.moderated", "?offset=1,2&notify=true"), (f"{p}.cleared", "")]:
            events = f"/v1/topics/{topic}/events"
            for number in range(4):
                self.call("http", f"POST {events}", event(number))
            self.call("http", f"GET {events}?group=readers&from=earliest&max=1&ack=auto")
            self.call("http", f"DELETE /v1/topics/{topic}/history{query}")
            self.call("http", f"POST {events}", event(4))
            self.check("http", f"GET /v1/topics/{topic}/history")
            self.check("http", f"GET {events}?group=readers&max=1&wait=20&ack=auto")
