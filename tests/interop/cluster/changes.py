"""Sessions that create and delete bindings, users, tokens and vhosts, and sessions that use them after each change."""

import base64
import contextlib
import functools
import hashlib
import itertools
import time
from collections.abc import Callable, Iterator

import clients
import pika
from clients import Session, request, unique_name
from gateway_node import HTTP, Gateway
from history import History, Kind, Resource, Use

EXCHANGE = "amq.direct"
TENANTS_ON_SHARD_1 = [f"tenant-{number}" for number in range(1, 400, 2)]
DIRECTORY_KINDS: list[Kind] = ["token", "user", "vhost"]
READ_ACCESS = {"tags": ["monitoring"], "permissions": [{"vhost": "*", "configure": "", "write": "", "read": ".*"}]}
PASSWORD = "secret"
# Argon2, the default for new passwords, would use most of a debug build's time.
PASSWORD_HASH = "sha256:" + base64.b64encode(b"salt" + hashlib.sha256(b"salt" + PASSWORD.encode()).digest()).decode()
# Short, so that a hung gateway finds a request about a recent change when it resumes.
LOGIN_TIMEOUT_S = 2
# A prober that has fallen further behind skips the older changes.
PROBE_BACKLOG_MAX = 6
IDLE_S = 0.1

# Uses a resource in the request of the given name, and returns `Use.accepted`.
Probe = Callable[[Resource, str], bool | None]


class Changes:
    """Records confirmed changes. Every request is sent once, so one with an unknown outcome affects no later one."""

    def __init__(self) -> None:
        # The changed resources in order. Each appears after its creation, and again after its deletion.
        self.log: list[Resource] = []
        self._newest: dict[Kind, list[Resource]] = {kind: [] for kind in ["binding", *DIRECTORY_KINDS]}

    def replace(self, kind: Kind, name: str, create: Callable[[], str], delete: Callable[[str], object]) -> None:
        """Creates a resource, and deletes an older one of its kind. `create` returns the secret, if there is one."""
        secret = create()
        created = Resource(kind, name, time.monotonic(), secret)
        self.log.append(created)
        live = self._newest[kind]
        live.append(created)
        # Deleting the oldest makes it likely that a gateway which has been cut off since still knows the resource.
        if len(live) > 2:
            oldest = live.pop(0)
            oldest.deletion_started = time.monotonic()
            delete(oldest.name)
            oldest.deleted = time.monotonic()
            self.log.append(oldest)


class Prober:
    """Uses the resource of each change once."""

    def __init__(self, changes: Changes) -> None:
        self._log = changes.log
        self._position = 0

    def catching_up(self) -> Callable[[], bool]:
        """Returns a function that tells whether the prober has dealt with the changes up to now."""
        end = len(self._log)
        return lambda: self._position >= end

    def _probe(self, gateway: Gateway, history: History, use: Probe) -> Session:
        while True:
            self._position = max(self._position, len(self._log) - PROBE_BACKLOG_MAX)
            if has_change := self._position < len(self._log):
                try:
                    record_use(gateway, history, self._log[self._position], use)
                finally:
                    self._position += 1
            else:
                time.sleep(IDLE_S)
            yield has_change

    def use_bindings(self, gateway: Gateway, history: History, vhost: str) -> Session:
        """Keeps its connection, and publishes nothing else, so that no unconfirmed write holds it up."""
        with clients.amqp_channel(gateway, vhost) as channel:
            channel.confirm_delivery()

            def publish(binding: Resource, name: str) -> None:
                channel.basic_publish(EXCHANGE, binding.name, name.encode(), clients.PERSISTENT)

            yield from self._probe(gateway, history, publish)

    def use_directory(self, gateway: Gateway, history: History, vhost: str) -> Session:
        yield from self._probe(gateway, history, lambda resource, _: is_accepted(gateway, vhost, resource))


def record_use(gateway: Gateway, history: History, resource: Resource, use: Probe) -> None:
    name, started = unique_name(gateway), time.monotonic()
    accepted = use(resource, name)
    history.uses.append(Use(resource, name, started, time.monotonic(), accepted))


def change_bindings(gateway: Gateway, changes: Changes, vhost: str) -> Session:
    with clients.amqp_channel(gateway, vhost) as channel:

        def bind(key: str) -> str:
            channel.queue_bind("routed", EXCHANGE, key)
            return ""

        while True:
            key = unique_name(gateway)
            unbind = functools.partial(channel.queue_unbind, "routed", EXCHANGE)
            changes.replace("binding", key, functools.partial(bind, key), unbind)
            yield True


class Directory:
    """Changes tokens, users and vhosts in turn."""

    def __init__(self) -> None:
        self.changes = Changes()
        self._kinds: Iterator[Kind] = itertools.cycle(DIRECTORY_KINDS)
        self._tenants = itertools.count()

    def change_directory(self, gateway: Gateway) -> Session:
        while True:
            kind = next(self._kinds)
            name = f"tenant-{next(self._tenants)}" if kind == "vhost" else unique_name(gateway)
            create, delete = functools.partial(add, gateway, kind, name), functools.partial(remove, gateway, kind)
            self.changes.replace(kind, name, create, delete)
            yield True


def add(gateway: Gateway, kind: Kind, name: str) -> str:
    if kind == "token":
        return str(request(gateway, "POST", "/admin/v1/tokens", {"name": name, **READ_ACCESS}).json()["token"])
    body = {"password_hash": PASSWORD_HASH, **READ_ACCESS} if kind == "user" else {}
    request(gateway, "PUT", f"/admin/v1/{kind}s/{name}", body)
    return PASSWORD


def remove(gateway: Gateway, kind: Kind, name: str) -> None:
    request(gateway, "DELETE", f"/admin/v1/{kind}s/{name}")


def is_accepted(gateway: Gateway, vhost: str, resource: Resource) -> bool:
    """Reads a message with a token, or logs in as a user or to a vhost. Raises an error without a definite answer."""
    if resource.kind == "token":
        url = gateway.url(f"/admin/v1/queues/backlog/messages?max=1&vhost={vhost.replace('/', '%2F')}")
        status: int = HTTP.request("GET", url, headers=clients.bearer(resource.secret), timeout=LOGIN_TIMEOUT_S).status
        if status not in (200, 401):
            raise ConnectionError(f"status {status}")
        return status == 200
    login = (vhost, resource.name, resource.secret) if resource.kind == "user" else (resource.name,)
    try:
        connection = clients.amqp_connection(gateway, *login, stack_timeout=LOGIN_TIMEOUT_S)
    except (pika.exceptions.ProbableAuthenticationError, pika.exceptions.ProbableAccessDeniedError) as error:
        # pika raises these for any connection that ends during the handshake.
        if any(f"ConnectionClosedByBroker: ({code})" in str(error) for code in (403, 530)):
            return False
        raise
    with contextlib.suppress(*clients.ERRORS):
        connection.close()
    return True
