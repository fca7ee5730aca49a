"""Records the JetStream streams that a release writes, what it reads back from them, and its cluster metrics.

Usage: jetstream.py BINARY OUTPUT_DIR LIBFAKETIME NATS_SERVER
"""

import base64
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from data import pack, read, save_replies, write
from interface import INTERFACE, metrics
from server import Server, version, wait_until

NO_MESSAGE = 10037
YEAR_S = 365 * 86_400


@contextmanager
def nats(binary: str, store: Path, output: Path) -> Iterator[tuple[int, Path]]:
    """Runs nats-server on `store`, and yields its port and a configuration file for framegate."""
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        args = [binary, "-js", "-sd", store, "-a", "127.0.0.1", "-p", "-1", "--ports_file_dir", home]
        with subprocess.Popen(args, stderr=subprocess.DEVNULL) as process:
            try:
                ports = wait_until("nats-server", lambda: "".join(path.read_text() for path in home.glob("*.ports")))
                url = json.loads(ports)["nats"][0]
                parts = [(output / name).read_text() for name in ["server.toml", "jetstream/server.toml"]]
                (home / "server.toml").write_text("".join(parts).replace("NATS_URL", url))
                yield int(url.rsplit(":", 1)[1]), home / "server.toml"
            finally:
                process.terminate()


def request(port: int, endpoint: str, body: dict[str, Any]) -> Any:
    text = json.dumps(body)
    with socket.create_connection(("127.0.0.1", port), timeout=30) as connection:
        command = f"CONNECT {{}}\r\nSUB reply 1\r\nPUB $JS.API.STREAM.{endpoint} reply {len(text)}\r\n{text}\r\n"
        connection.sendall(command.encode())
        lines = connection.makefile("rb")
        next(line for line in lines if line.startswith(b"MSG "))
        return json.loads(next(lines))


def dump(port: int, stream: str) -> Iterator[dict[str, Any]]:
    """Yields a stream's configuration, and then its messages."""
    info = request(port, f"INFO.{stream}", {})
    yield info["config"]
    for sequence in range(info["state"]["first_seq"], info["state"]["last_seq"] + 1):
        reply = request(port, f"MSG.GET.{stream}", {"seq": sequence})
        if reply.get("error", {}).get("err_code") != NO_MESSAGE:
            message = reply["message"]
            yield {"seq": sequence, "subject": message["subject"],
                   "headers": base64.b64decode(message.get("hdrs", "")).decode(),
                   "payload": base64.b64encode(pack(base64.b64decode(message["data"]))).decode()}


def without_times(value: Any) -> Any:
    """Leaves out the stored times that a node converts to its own clock, as it does since 0.1.2."""
    def is_converted(key: str, item: Any) -> bool:
        return key == "framegatetime" or isinstance(item, int | float) and abs(item / 1000 - time.time()) < YEAR_S

    if isinstance(value, dict):
        return {key: without_times(item) for key, item in value.items() if not is_converted(key, item)}
    return list(map(without_times, value)) if isinstance(value, list) else value


def main(binary: str, output: Path, libfaketime: str, nats_server: str) -> None:
    target = output / "jetstream"
    (target / "streams").mkdir()  # Fails if it exists: a release's fixture is never rewritten.
    with tempfile.TemporaryDirectory() as directory:
        home, readings = Path(directory), []
        with nats(nats_server, home / "nats", output) as (port, config):
            checks = write(binary, version(output), config, home, libfaketime)
            for stream in request(port, "NAMES", {})["streams"]:
                lines = (json.dumps(line, separators=(",", ":")) + "\n" for line in dump(port, stream))
                (target / "streams" / f"{stream}.jsonl").write_text("".join(lines))
        for copy in ["first", "second"]:
            with nats(nats_server, shutil.copytree(home / "nats", home / copy), output) as (_, config):
                readings.append(without_times(read(binary, config, checks)))
        save_replies(target / "data.jsonl", checks, *readings)
        # The log is written without this listener, so that its claims name no address that a reader would connect to.
        env = {"FRAMEGATE_LISTENERS__CLUSTER__ADDR": "127.0.0.1:0", "FRAMEGATE_CLUSTER__SECRET": "a secret for tests"}
        with nats(nats_server, home / "empty", output) as (_, config), Server(binary, config, home, env) as server:
            names = {name for name in metrics(server, "http", "/metrics") if " framegate_cluster_" in name}
        (INTERFACE / "metrics-cluster.txt").write_text("".join(f"{name}\n" for name in sorted(names)))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3], sys.argv[4])
