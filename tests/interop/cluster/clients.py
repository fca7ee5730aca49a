"""Sessions of the published clients pika and bunqueue-client.

A session is a generator that owns one connection. It yields True after a completed operation and False after an empty
poll. Clients outwait any fault, so that they receive whatever a deposed owner confirms.
"""

import contextlib
import time
import uuid
from collections.abc import Callable, Generator, Iterator, Mapping
from typing import Any, TypeVar

import bunqueue
import pika
import urllib3
import websockets.exceptions
from gateway_node import ADMIN, ADMIN_PASSWORD, ADMIN_TOKEN, HTTP, Gateway
from history import History, JobName
from wait import TIMEOUT_S, until

T = TypeVar("T")
Session = Generator[bool, None, None]

# One for each shard. The second is added at run time. Jobs use the first.
VHOSTS = ["/", "shop"]
EXCHANGE = "amq.fanout"
FLOOD_MESSAGE_BYTES = 200_000
PERSISTENT = pika.BasicProperties(delivery_mode=2)
# The errors after which a client reconnects.
ERRORS = (
    OSError,
    pika.exceptions.AMQPError,
    pika.adapters.utils.connection_workflow.AMQPConnectorException,
    bunqueue.BunqueueError,
    urllib3.exceptions.HTTPError,
    websockets.exceptions.WebSocketException,
)


def retry(operation: Callable[..., T], *args: object) -> T:
    """Repeats an idempotent operation, because a busy machine can cause a failover at any time."""
    errors = []

    def attempt() -> list[T] | None:
        try:
            return [operation(*args)]
        except ERRORS as error:
            errors.append(error)
            return None

    return until(lambda: f"{operation.__name__}: {errors[-1]!r}", attempt)[0]


def unique_name(gateway: Gateway) -> str:
    return f"{gateway.name}-{time.strftime('%H.%M.%S')}-{uuid.uuid4().hex[:12]}"


def bearer(token: str = ADMIN_TOKEN) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def request(
    gateway: Gateway, method: str, path: str, body: object = None, headers: Mapping[str, str] | None = None
) -> Any:
    """Sends a request as the administrator, and raises `ConnectionError` unless it succeeds."""
    headers = {**bearer(), **(headers or {})}
    response = HTTP.request(method, gateway.url(path), headers=headers, json=body, timeout=TIMEOUT_S)
    if response.status >= 300:
        raise ConnectionError(f"{method} {path}: status {response.status}: {response.data!r}")
    return response


def amqp_connection(
    gateway: Gateway, vhost: str, user: str = ADMIN, password: str = ADMIN_PASSWORD, **options: float
) -> Any:
    # Without heartbeats, only the cluster can detect that the gateway of a client has failed.
    options = {"heartbeat": 0, "blocked_connection_timeout": TIMEOUT_S} | options
    credentials = pika.PlainCredentials(user, password)
    parameters = pika.ConnectionParameters(gateway.host.address, gateway.port("amqp"), vhost, credentials, **options)
    try:
        return pika.BlockingConnection(parameters)
    except ValueError as error:
        # pika raises this if the connection is reset just after it was established.
        raise ConnectionError(error) from error


@contextlib.contextmanager
def amqp_channel(gateway: Gateway, vhost: str) -> Iterator[Any]:
    with amqp_connection(gateway, vhost) as connection:
        yield connection.channel()


@contextlib.contextmanager
def job_connection(gateway: Gateway) -> Iterator[Any]:
    connection = bunqueue.Connection(gateway.host.address, gateway.port("bunqueue"), command_timeout=TIMEOUT_S)
    with contextlib.closing(connection):
        # With its `token` option, the client waits for the whole timeout if the connection closes during the login.
        connection.call({"cmd": "Auth", "token": ADMIN_TOKEN})
        yield connection


def declare(gateway: Gateway) -> None:
    request(gateway, "PUT", f"/admin/v1/vhosts/{VHOSTS[1]}", {})
    for vhost in VHOSTS:
        with amqp_channel(gateway, vhost) as channel:
            for queue in ["live", "backlog", "routed", "flood"]:
                channel.queue_declare(queue, durable=True)
            for queue in ["live", "backlog"]:
                channel.queue_bind(queue, EXCHANGE)
    with job_connection(gateway) as connection:
        # A job whose pull is interrupted stalls, and must be retried however often that happens.
        connection.call({"cmd": "SetStallConfig", "queue": "jobs", "config": {"maxStalls": 1000}})
        bunqueue.Queue("jobs", connection=connection).upsert_job_scheduler(
            "cron",
            {"pattern": "* * * * * *", "prevent_overlap": False, "skip_missed_on_restart": False},
            {"opts": {"attempts": 1000, "backoff": 10}},
        )


def publish_messages(gateway: Gateway, history: History, vhost: str) -> Session:
    with amqp_channel(gateway, vhost) as channel:
        channel.confirm_delivery()
        while True:
            name = unique_name(gateway)
            channel.basic_publish(EXCHANGE, "", name.encode(), PERSISTENT, mandatory=True)
            history.confirmed_messages.append(name)
            yield True


def consume_messages(gateway: Gateway, history: History, vhost: str) -> Session:
    with amqp_channel(gateway, vhost) as channel:
        channel.basic_qos(prefetch_count=20)
        for method, _, body in channel.consume("live", inactivity_timeout=0.5):
            if method:
                history.delivered_messages.append(body.decode())
                channel.basic_ack(method.delivery_tag)
            yield bool(method)


def read_queue(gateway: Gateway, vhost: str, queue: str) -> list[str]:
    """Reads up to a new end marker and acknowledges nothing, so that it can be retried."""
    with amqp_channel(gateway, vhost) as channel:
        marker = unique_name(gateway).encode()
        channel.basic_publish("", queue, marker, PERSISTENT)
        names: list[str] = []
        for method, _, body in channel.consume(queue, exclusive=True, inactivity_timeout=TIMEOUT_S):
            if not method:
                break
            if body == marker:
                return names
            names.append(body.decode())
    raise ConnectionError(f"the queue {queue} stopped after {len(names)} messages")


def flood(gateway: Gateway, vhost: str) -> Session:
    """Publishes large messages. Fails with `ConnectionBlockedTimeout` when the gateway blocks the connection."""
    with amqp_connection(gateway, vhost, blocked_connection_timeout=0.5) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        while True:
            channel.basic_publish("", "flood", bytes(FLOOD_MESSAGE_BYTES), PERSISTENT)
            yield True


def consume_flood(gateway: Gateway, vhost: str) -> Session:
    """Completes an operation when the queue is empty."""
    with amqp_channel(gateway, vhost) as channel:
        while True:
            while method := channel.basic_get("flood")[0]:
                channel.basic_ack(method.delivery_tag)
            yield True


def push_jobs(gateway: Gateway, history: History) -> Session:
    with job_connection(gateway) as connection:
        queue = bunqueue.Queue("jobs", connection=connection)
        while True:
            name = unique_name(gateway)
            queue.add(name, attempts=1000, backoff=10, remove_on_complete=True)
            history.confirmed_jobs.append(name)
            yield True


def run_jobs(gateway: Gateway, history: History) -> Session:
    """Works in batches. A single job takes two writes to run and one to push, so the workers would fall behind."""
    pull = {"cmd": "PULLB", "queue": "jobs", "count": 50, "owner": gateway.name, "lockTtl": 5000, "timeout": 500}
    with job_connection(gateway) as connection:
        while True:
            pulled = time.monotonic()
            response = connection.call(pull)
            names: dict[int, JobName] = {}
            for job in response["jobs"]:
                name = job["data"].get("name") or job["name"]
                if name == "cron":
                    name = (job["id"], job["createdAt"])
                    history.cron_jobs.append(name)
                history.job_runs.append((name, pulled))
                names[job["id"]] = name
            if names:
                result = connection.call({"cmd": "ACKB", "ids": list(names), "tokens": response["tokens"]})
                for job_id in names.keys() - result.get("data", {}).get("ignoredIds", []):
                    history.job_completions.append((names[job_id], time.monotonic()))
            yield bool(names)


def read_schedule(gateway: Gateway) -> tuple[int, int]:
    with job_connection(gateway) as connection:
        schedule = connection.call({"cmd": "CronGet", "name": "cron"})["cron"]
        return schedule["executions"], schedule["nextRun"]


def has_unfinished_jobs(gateway: Gateway) -> bool:
    with job_connection(gateway) as connection:
        counts = bunqueue.Queue("jobs", connection=connection).get_job_counts()
        return any(counts[state] for state in ["waiting", "delayed", "active"])


def hand_over(shard: int, successor: Gateway) -> None:
    retry(request, successor, "POST", f"/admin/v1/shards/{shard}/handover?node={successor.name}")
