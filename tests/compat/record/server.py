"""Runs a released binary and sends it requests in the form that the recordings use."""

import http.client
import json
import os
import socket
import struct
import subprocess
import time
from pathlib import Path
from typing import Any

import msgpack

LISTENERS = ["http", "amqp", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http", "messagex"]
TOKEN = "compat"


def version(output: Path) -> tuple[int, ...]:
    """Takes the release's version from its directory, such as `v0.1.1`, because 0.1.1 prints 0.1.0."""
    return tuple(map(int, output.resolve().name.removeprefix("v").split(".")))


def wait_until(what, probe):
    deadline = time.monotonic() + 30
    while not (value := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.02)
    return value


class Server:
    """A server process on free ports. Leaving the `with` block kills it, which keeps job locks in the log."""

    def __init__(self, binary, config, home, env=None):
        self.ports_file = home / "ports.json"
        self.ports_file.unlink(missing_ok=True)
        args = [binary, "--config", config, "--data-dir", home / "data", "--ports-file", self.ports_file]
        args += ["--log=error", *(f"--listen={name}=127.0.0.1:0" for name in LISTENERS)]
        self.process = subprocess.Popen(args, env={**os.environ, "TZ": "UTC", **(env or {})}, stdout=subprocess.DEVNULL)
        self.streams = {}

    def __enter__(self):
        try:
            wait_until("the ports file", self.ports_file.exists)
            wait_until("readiness", lambda: self.open("http", "GET /readyz").status == 200)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def address(self, listener):
        host, port = json.loads(self.ports_file.read_text())[listener].split(":")
        return host, int(port)

    def open(self, listener, request, body=None, authorization=f"Bearer {TOKEN}"):
        """Sends `METHOD /path` and returns the response with its body unread."""
        is_event = body is not None and "specversion" in body
        content_type = "application/cloudevents+json" if is_event else "application/json"
        headers = {"Authorization": authorization, "Content-Type": content_type, "Connection": "close"}
        text = "" if body is None else json.dumps(body, separators=(",", ":"))
        connection = http.client.HTTPConnection(*self.address(listener), timeout=30)
        connection.request(*request.split(), text, headers)
        return connection.getresponse()

    def call(self, listener, request, body=None):
        """Sends a MessageX command, bunqueue command or HTTP request, which must succeed."""
        if listener == "messagex":
            reply = self._messagex(request, body)
            assert reply["success"], (request, body, reply)
            return reply["payload"]
        if listener == "bunqueue":
            packet = self._exchange(listener, msgpack.packb({"cmd": request, **(body or {})}))
            reply = msgpack.unpackb(packet, ext_hook=lambda *_: None)
            assert reply["ok"], (request, body, reply)
            return reply
        response = self.open(listener, request, body)
        reply = json.loads(response.read() or "null")
        assert response.status < 300 and not (isinstance(reply, dict) and reply.get("error")), (request, body, reply)
        return reply

    def replay(self, listener: str, request: str, body: Any, authorization: str | None = None) -> Any:
        """Sends a recorded request. A login may be refused, so its reply is only the outcome."""
        if request == "AUTH":
            self.streams.pop(listener, None)
            reply = self._messagex(request, body)
            del self.streams[listener]
            return {"success": reply["success"]}
        if authorization:
            with self.open(listener, request, body, authorization) as response:
                return {"status": response.status}
        return self.call(listener, request, body)

    def _messagex(self, command: str, payload: Any) -> Any:
        packet = {"version": 1, "type": "COMMAND", "command": command, "requestId": "1", "payload": payload or {}}
        return json.loads(self._exchange("messagex", json.dumps(packet).encode()))

    def _exchange(self, listener, packet):
        if listener not in self.streams:
            self.streams[listener] = socket.create_connection(self.address(listener), timeout=30).makefile("rwb")
        stream = self.streams[listener]
        stream.write(struct.pack(">I", len(packet)) + packet)
        stream.flush()
        return stream.read(struct.unpack(">I", stream.read(4))[0])
