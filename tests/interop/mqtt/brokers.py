"""Starts framegate or Mosquitto on loopback, with a data directory of its own."""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from ports import reserve_port

WAIT_SECONDS = 60
UNUSED = ("amqp", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http", "messagex")

Ports = dict[str, int]


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"waited {WAIT_SECONDS} s for {what}"
        time.sleep(0.02)


@contextmanager
def running(command: list[str], log: Path, is_ready: Callable[[], bool]) -> Iterator[None]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            until(command[0], lambda: process.poll() is not None or is_ready())
            assert process.poll() is None, f"{command[0]} did not start: {log.read_text()}"
            yield
            assert process.poll() is None and "panicked" not in log.read_text(), log.read_text()
        finally:
            process.kill()


@contextmanager
def framegate(config: str = "", listeners: Sequence[str] = ()) -> Iterator[Ports]:
    """Yields the port of each listener. WebSocket is at that of `http`."""
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        (home / "framegate.toml").write_text(config)
        command = [
            os.environ["FRAMEGATE_BIN"],
            f"--config={home}/framegate.toml",
            f"--data-dir={home}/data",
            f"--ports-file={home}/ports",
            *(f"--listen={name}=127.0.0.1:0" for name in ("http", "mqtt", *listeners)),
            *(f"--listen={name}=off" for name in UNUSED if name not in listeners),
        ]
        with running(command, home / "log", (home / "ports").exists):
            addresses = json.loads((home / "ports").read_text())
            yield {name: int(address.rsplit(":", 1)[1]) for name, address in addresses.items()}


@contextmanager
def mosquitto(config: str = "") -> Iterator[Ports]:
    """Yields ports with the same names as framegate's."""
    # Mosquitto cannot report a port that the system has chosen.
    ports = {"mqtt": reserve_port(), "http": reserve_port()}
    with tempfile.TemporaryDirectory() as directory:
        path, log = Path(directory, "mosquitto.conf"), Path(directory, "log")
        path.write_text(
            f"allow_anonymous true\n{config}\nlistener {ports['mqtt']} 127.0.0.1\n"
            f"listener {ports['http']} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4\n"
        )
        with running(["mosquitto", "-c", str(path)], log, lambda: " running" in log.read_text()):
            yield ports
