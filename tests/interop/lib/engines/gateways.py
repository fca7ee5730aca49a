"""A gateway with its own journal, and the operations that the scenarios use on any gateway."""

import contextlib
import json
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import cluster
import pika
import urllib3
from addresses import LISTENERS
from engine import Server
from pika.adapters.blocking_connection import BlockingChannel
from wait import TIMEOUT_S, until

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def engine_variables(engines: dict[str, dict[str, object]]) -> dict[str, str]:
    """Returns the environment variables that configure `engines`."""
    return {
        f"FRAMEGATE_ENGINES__{name}__{key}".upper(): value if isinstance(value, str) else json.dumps(value)
        for name, settings in engines.items()
        for key, value in settings.items()
    }


class Gateway(Server, cluster.Gateway):
    def __init__(self, home: Path, name: str, addresses: dict[str, str] | None = None) -> None:
        self._ports_file, self._config = home / f"{name}.ports", home / f"{name}.toml"
        addresses = addresses or dict.fromkeys(["http", "amqp"], "127.0.0.1:0")
        arguments = ["--config", self._config, "--data-dir", home / name, "--ports-file", self._ports_file]
        arguments += [f"--listen={listener}={addresses.get(listener, 'off')}" for listener in LISTENERS]
        Server.__init__(self, home, name, Path(os.environ["FRAMEGATE_BIN"]), arguments)

    def run(self, engines: dict[str, dict[str, object]], config: str = "") -> None:
        """Starts the gateway, and waits until it is ready."""
        for name, settings in engines.items():
            config += f"\n[engines.{name}]\n" + "".join(f"{key} = {json.dumps(settings[key])}\n" for key in settings)
        self._config.write_text(config)
        self.start()
        until(f"{self.name} to be ready", self.is_serving)

    def prepare(self, queue: str, topic: str, arguments: dict[str, object] | None = None) -> None:
        """Binds a queue in a run without engines, so that the binding precedes the first record."""
        self.run({})
        bind(self, queue, topic, arguments)
        assert self.stop() == 0

    def log(self) -> str:
        return self._log.read_text(errors="replace")


@contextlib.contextmanager
def amqp_channel(gateway: cluster.Gateway) -> Iterator[BlockingChannel]:
    parameters = pika.ConnectionParameters(
        "127.0.0.1", gateway.port("amqp"), heartbeat=0, socket_timeout=TIMEOUT_S, stack_timeout=TIMEOUT_S
    )
    with pika.BlockingConnection(parameters) as connection:
        yield connection.channel()


def bind(gateway: cluster.Gateway, queue: str, topic: str, arguments: dict[str, object] | None = None) -> None:
    with amqp_channel(gateway) as channel:
        channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.queue_bind(queue, "amq.topic", topic)


def depth(gateway: cluster.Gateway, queue: str) -> int:
    with amqp_channel(gateway) as channel:
        return channel.queue_declare(queue, passive=True).method.message_count


def wait_for_growth(gateway: cluster.Gateway, queue: str, count: int) -> None:
    expected = depth(gateway, queue) + count
    until(f"{expected} messages in {queue} on {gateway.name}", lambda: depth(gateway, queue) >= expected)


def consume_until(
    gateway: cluster.Gateway, queue: str, is_complete: Callable[[list[str]], bool], acknowledge: bool = True
) -> list[str]:
    """Returns the bodies of the messages up to the first one with which `is_complete` holds."""
    names: list[str] = []
    if is_complete(names):
        return names
    with amqp_channel(gateway) as channel:
        for method, _, body in channel.consume(queue, exclusive=True, inactivity_timeout=TIMEOUT_S):
            assert method, f"{queue} on {gateway.name} stopped after {len(names)} messages, the last {names[-5:]}"
            names.append(body.decode())
            if acknowledge:
                channel.basic_ack(method.delivery_tag)
            if is_complete(names):
                break
    return names


def take(gateway: cluster.Gateway, queue: str, count: int) -> list[str]:
    return consume_until(gateway, queue, lambda names: len(names) == count)


def get(gateway: cluster.Gateway, path: str) -> bytes:
    response = urllib3.request("GET", gateway.url(path), retries=False, timeout=TIMEOUT_S)
    assert response.status == 200, f"GET {path}: {response.status} {response.data!r}"
    return response.data


def metric(gateway: cluster.Gateway, name: str, **labels: object) -> float | None:
    """Returns the sum of the samples that have `labels`, or None if there are none."""
    samples = re.findall(rf"^{name}{{(.*)}} (\S+)$", get(gateway, "/metrics").decode(), re.MULTILINE)
    wanted = {f'{label}="{value}"' for label, value in labels.items()}
    values = [float(value) for found, value in samples if wanted <= set(found.split(","))]
    return sum(values) if values else None
