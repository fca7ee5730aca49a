"""Runs the manual's reliable client against a server of its own, which is killed twice."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request

EVENTS = 10_000
# A pipe holds about 2,500 of the client's lines, so it is still publishing at each kill.
KILL_AFTER = {2_000, 5_000}
TIMEOUT_SECONDS = 240
UNUSED_LISTENERS = ["amqp", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"]


def start_server(cleanup: contextlib.ExitStack, home: pathlib.Path, address: str) -> tuple[subprocess.Popen, dict]:
    """Returns the process and the addresses of its listeners."""
    ports = home / "ports"
    ports.unlink(missing_ok=True)
    listeners = [f"messagex={address}", "http=127.0.0.1:0", *(f"{name}=off" for name in UNUSED_LISTENERS)]
    command = [os.environ["FRAMEGATE_BIN"], "--data-dir", home / "data", "--ports-file", ports]
    # The suite's other variables describe its shared server.
    environment = {"FRAMEGATE_AUTH__TOKENS": os.environ["FRAMEGATE_AUTH__TOKENS"]}
    with (home / "log").open("a") as log:
        arguments = [f"--listen={listener}" for listener in listeners]
        server = subprocess.Popen(command + arguments, env=environment, cwd=home, stdout=log, stderr=log)
    cleanup.callback(server.wait)
    cleanup.callback(server.kill)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not ports.exists() or not ports.read_text():
        assert server.poll() is None and time.monotonic() < deadline, (home / "log").read_text()
        time.sleep(0.05)
    return server, json.loads(ports.read_text())


def publish_marker(address: str) -> int:
    """Publishes one more event over HTTP, and returns its offset."""
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {os.environ['FRAMEGATE_TOKEN']}"}
    request = urllib.request.Request(f"http://{address}/v1/topics/readings.kitchen/events", b"[]", headers)
    with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:
        return json.load(response)["offset"]


def deliver_through_kills(client_path: pathlib.Path) -> None:
    with contextlib.ExitStack() as cleanup:
        home = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        server, addresses = start_server(cleanup, home, "127.0.0.1:0")
        command = [sys.executable, client_path, addresses["messagex"].rsplit(":", 1)[1], str(EVENTS)]
        client = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        cleanup.callback(client.kill)
        watchdog = threading.Timer(TIMEOUT_SECONDS, client.kill)
        watchdog.start()
        cleanup.callback(watchdog.cancel)
        for number in range(EVENTS):
            line = client.stdout.readline()
            assert line == f"readings.kitchen {{'number': {number}}}\n", f"expected {number}, not {line!r}"
            if number in KILL_AFTER:
                server.kill()
                server.wait()
                server, addresses = start_server(cleanup, home, addresses["messagex"])
        assert publish_marker(addresses["http"]) == EVENTS, "the topic has other events"
        assert client.stdout.readline() == "readings.kitchen []\n"
