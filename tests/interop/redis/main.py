"""Exchanges messages between an unmodified redis-cli and HTTP clients."""

import base64
import json
import os
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from typing import Any

HOME = Path(sys.argv[1])
TIMEOUT_S = 60
CONFIG = f"""
[listeners]
http.addr = "127.0.0.1:0"
redis.addr = "127.0.0.1:0"
redis.tls = {{ certificate_file = "{HOME}/server.pem", key_file = "{HOME}/server.key" }}
amqp.addr = "off"
bunqueue.addr = "off"
bunqueue-http.addr = "off"
eventmesh.addr = "off"
eventmesh-http.addr = "off"
messagex.addr = "off"

[[auth.users]]
name = "ann"
password = "secret"
permissions = [{{ vhost = "/", configure = ".*", write = ".*", read = ".*" }}]

[[auth.users]]
name = "reader"
password = "secret"
permissions = [{{ vhost = "/", read = ".*" }}]
"""
results: list[bool] = []


def check(name: str, passed: bool, actual: object) -> None:
    print(f"ok {name}" if passed else f"FAIL {name}: {actual!r}")
    results.append(passed)


class Clients:
    def __init__(self, ports: dict[str, str]) -> None:
        self.ports = ports

    def command(self, user: str | None, password: str = "secret") -> list[str]:
        port = self.ports["redis"].rsplit(":", 1)[1]
        login = ["--user", user, "--pass", password, "--no-auth-warning"] if user else []
        return ["redis-cli", "-h", "127.0.0.1", "-p", port, "--tls", "--cacert", f"{HOME}/ca.pem", *login]

    def redis(self, user: str | None, *words: str, password: str = "secret") -> str:
        command = [*self.command(user, password), *words]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        return (result.stdout + result.stderr).strip()

    def http(self, path: str, body: bytes | None = None) -> Any:
        headers = {"Authorization": "Basic " + base64.b64encode(b"ann:secret").decode(), "Content-Type": "text/plain"}
        request = urllib.request.Request(f"http://{self.ports['http']}{path}", body, headers)
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S)

    def receive(self, verb: str, name: str, topic: str, count: int) -> list[str]:
        """Subscribes, publishes over HTTP, and returns the lines of the message."""
        with subprocess.Popen([*self.command("reader"), verb, name], stdout=subprocess.PIPE, text=True) as subscriber:
            try:
                output = subscriber.stdout
                assert output is not None
                confirmation = [output.readline().strip() for _ in range(3)]
                assert confirmation == [verb, name, "1"], confirmation
                self.http(f"/v1/topics/{topic}/events", b"from HTTP").close()
                return [output.readline().strip() for _ in range(count)]
            finally:
                subscriber.kill()


def run(clients: Clients) -> None:
    reply = clients.redis("ann", "PING")
    check("PING", reply == "PONG", reply)
    with clients.http("/v1/sse?topic=news") as stream:
        reply = clients.redis("ann", "PUBLISH", "news", "from Redis")
        assert reply == "1", reply
        events = (json.loads(line[5:]) for line in stream if line.startswith(b"data:"))
        event = next(event for event in events if "specversion" in event)
    check("PUBLISH reaches an SSE subscriber", event.get("data") == "from Redis", event)
    lines = clients.receive("subscribe", "news", "news", 3)
    check("SUBSCRIBE receives an HTTP publish", lines == ["message", "news", "from HTTP"], lines)
    lines = clients.receive("psubscribe", "a.*", "a.b.c", 4)
    check("PSUBSCRIBE receives an HTTP publish", lines == ["pmessage", "a.*", "a.b.c", "from HTTP"], lines)
    reply = clients.redis(None, "PUBLISH", "news", "x")
    check("a login is required", "NOAUTH" in reply, reply)
    reply = clients.redis("ann", "PING", password="wrong")
    check("a wrong password is refused", "WRONGPASS" in reply, reply)
    reply = clients.redis("reader", "PUBLISH", "news", "x")
    check("a reader may not publish", "NOPERM" in reply, reply)


def time_out(*_: object) -> None:
    raise TimeoutError("the suite did not finish")


def main() -> int:
    signal.signal(signal.SIGALRM, time_out)
    signal.alarm(3 * TIMEOUT_S)
    (HOME / "framegate.toml").write_text(CONFIG)
    command = [os.environ["FRAMEGATE_BIN"], "--config", "framegate.toml", "--data-dir", "data", "--ports-file", "ports"]
    with (HOME / "log").open("w") as log, subprocess.Popen(command, cwd=HOME, stdout=log, stderr=log) as server:
        try:
            while not (HOME / "ports").exists() or not (HOME / "ports").read_text():
                assert server.poll() is None, "the server did not start"
                time.sleep(0.05)
            run(Clients(json.loads((HOME / "ports").read_text())))
        except (AssertionError, OSError, subprocess.SubprocessError) as error:
            check("the suite", False, error)
        finally:
            server.terminate()
    if not all(results):
        print((HOME / "log").read_text())
    print(f"{sum(results)} passed, {results.count(False)} failed")
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
