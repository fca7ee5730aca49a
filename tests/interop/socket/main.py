"""Sends to a stock server with nc, logger, a StatsD client, webhook signers and python-hl7."""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import tomllib
import traceback
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import hl7
import standardwebhooks
import statsd
import stripe
from hl7.client import MLLPClient

HERE = Path(__file__).resolve().parent
DECODER = HERE.parents[2] / "docs/examples/hl7_decoder.py"
SECRET = tomllib.loads((HERE / "framegate.toml").read_text())["protocols"]["socket"]["standard"]["secret"]
WAIT_S = 30
# Runs the decoder, and kills it as soon as the server has answered the given number of its requests.
KILLED_DECODER = """
import itertools, os, runpy, signal, sys, urllib.request
requests, original = itertools.count(1), urllib.request.urlopen
def urlopen(*arguments, **options):
    response = original(*arguments, **options)
    if next(requests) == int(sys.argv[2]):
        os.kill(os.getpid(), signal.SIGKILL)
    return response
urllib.request.urlopen = urlopen
runpy.run_path(sys.argv[1])
"""
addresses: dict[str, str] = {}


def port(listener: str) -> int:
    return int(addresses[listener].rsplit(":", 1)[1])


def until(description: str, probe: Callable[[], Any]) -> Any:
    deadline = time.monotonic() + WAIT_S
    while not (value := probe()):
        assert time.monotonic() < deadline, f"waited {WAIT_S} s for {description}"
        time.sleep(0.02)
    return value


def get(path: str) -> Any:
    request = Request(f"http://{addresses['http']}{path}", headers={"Authorization": "Bearer admin-token"})
    return json.load(urlopen(request, timeout=WAIT_S))


def history(topic: str) -> list[Any]:
    try:
        return get(f"/v1/topics/{topic}/history")
    except HTTPError as error:
        assert error.code == 404, error
        return []


def events(topic: str, count: int) -> list[Any]:
    until(f"{count} events in {topic}", lambda: len(history(topic)) >= count)
    return history(topic)


def equal(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.300}, got {actual!r:.300}"


def run(*command: str, text: str = "") -> str:
    directory = os.environ["FRAMEGATE_INTEROP"]
    return subprocess.check_output(command, input=text, text=True, timeout=WAIT_S, cwd=directory)


def lines_from_nc_are_stored_and_answered() -> None:
    equal(run("nc", "-N", "127.0.0.1", str(port("sensors")), text='{"temp":21.5}\nopen\r\n[3]'), "OK\n" * 3)
    stored = history("in.sensors")
    equal([event["data"] for event in stored], [{"temp": 21.5}, "open", [3]])
    equal({event["peer"].split(":")[0] for event in stored}, {"127.0.0.1"})


def syslog_from_logger_is_stored() -> None:
    for dialect in ("--rfc5424", "--rfc3164"):
        run("logger", "--udp", "-n", "127.0.0.1", "-P", str(port("logs")), dialect, "-p", "user.err", "disk full")
    stored = events("in.logs", 2)
    equal([(event["data"][:4], event["data"][-9:]) for event in stored], [("<11>", "disk full")] * 2)


def each_statsd_metric_is_one_event() -> None:
    client = statsd.StatsClient("127.0.0.1", port("statsd"))
    client.incr("logins")
    # A pipeline sends its metrics in one datagram.
    with client.pipeline() as pipeline:
        pipeline.gauge("queue", 7)
        pipeline.set("users", "ann")
    equal([event["data"] for event in events("in.statsd", 3)], ["logins:1|c", "queue:7|g", "users:ann|s"])


def check_webhooks(listener: str, sign: Callable[[str, str, int], dict[str, str]]) -> None:
    """`sign` returns the headers for a delivery's id, its body and the time of the attempt."""

    def deliver(name: str, age_s: int = 0, is_altered: bool = False) -> int:
        body = json.dumps({"id": name, "item": "thé"}, ensure_ascii=False)
        headers = sign(name, body, int(time.time()) - age_s) | {"Content-Type": "application/json"}
        request = Request(f"http://{addresses[listener]}/", (body + " " * is_altered).encode(), headers)
        try:
            return urlopen(request, timeout=WAIT_S).status
        except HTTPError as error:
            return error.code

    # A sender signs each attempt anew.
    equal([deliver("evt_1", age_s=60), deliver("evt_1"), deliver("evt_2")], [200] * 3)
    equal(deliver("evt_3", is_altered=True), 401)
    stored = [(event["id"], event["data"]) for event in history(f"in.{listener}")]
    equal(stored, [(name, {"id": name, "item": "thé"}) for name in ("evt_1", "evt_2")])


def a_standard_webhook_is_stored_once() -> None:
    def sign(name: str, body: str, now: int) -> dict[str, str]:
        signature = standardwebhooks.Webhook(SECRET).sign(name, datetime.fromtimestamp(now, UTC), body)
        return {"webhook-id": name, "webhook-timestamp": str(now), "webhook-signature": signature}

    check_webhooks("standard", sign)


def a_stripe_webhook_is_stored_once() -> None:
    def sign(_: str, body: str, now: int) -> dict[str, str]:
        return {"Stripe-Signature": stripe.WebhookSignature.generate_signature_header(body, SECRET, now)}

    check_webhooks("stripe", sign)


def a_github_webhook_is_stored_once() -> None:
    def sign(name: str, body: str, _: int) -> dict[str, str]:
        script = "import('@octokit/webhooks-methods').then(m => m.sign(...process.argv.slice(1))).then(console.log)"
        signature = run("node", "-e", script, SECRET, body).strip()
        return {"X-GitHub-Delivery": name, "X-GitHub-Event": "push", "X-Hub-Signature-256": signature}

    check_webhooks("github", sign)


@contextlib.contextmanager
def decoder(token: str = "decoder-token", killed_after: int | None = None) -> Iterator[subprocess.Popen[str]]:
    arguments = [DECODER] if killed_after is None else ["-c", KILLED_DECODER, DECODER, str(killed_after)]
    environment = os.environ | {"FRAMEGATE_URL": f"http://{addresses['http']}", "FRAMEGATE_TOKEN": token}
    with subprocess.Popen([sys.executable, *arguments], env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def sender() -> MLLPClient:
    return MLLPClient("127.0.0.1", port("hl7"), timeout=WAIT_S)


def result(control_id: str, value: str = "5.4") -> hl7.Message:
    header = f"MSH|^~\\&|LAB|NORTH|EHR|SOUTH|20270105093000||ORU^R01|{control_id}|P|2.5"
    return hl7.parse(f"{header}\rPID|1||4711\rOBX|1|ED|REPORT||{value}")


def acknowledgement(response: bytes) -> tuple[str, str]:
    """Returns the code, and the control id of the message that it is for."""
    ack = hl7.parse(response.decode().strip("\x0b\x1c\r"))
    return ack["MSA.1"], ack["MSA.2"]


def stored_values(control_id: str) -> list[str]:
    return [event["data"][2][5] for event in history("hl7.messages") if event["data"][0][9] == control_id]


def send_without_waiting(client: MLLPClient, message: hl7.Message) -> None:
    count = len(history("hl7.raw"))
    client.socket.sendall(b"\x0b" + str(message).encode() + b"\x1c\r")
    events("hl7.raw", count + 1)


def hl7_messages_are_acknowledged_to_their_senders_and_stored_once() -> None:
    with decoder(), sender() as first, sender() as second:
        for client, name in [(first, "a1"), (second, "a2"), (first, "a3"), (second, "a1")]:
            equal(acknowledgement(client.send_message(result(name, "5.4 µg"))), ("AA", name))
            equal(stored_values(name), ["5.4 µg"])


def an_hl7_message_of_a_megabyte_is_stored() -> None:
    attachment = "QUJD" * 250_000
    with decoder(), sender() as client:
        equal(acknowledgement(client.send_message(result("b1", attachment))), ("AA", "b1"))
    equal(stored_values("b1"), [attachment])


def an_hl7_message_that_is_not_stored_is_rejected() -> None:
    count = len(history("hl7.messages"))
    with decoder(), sender() as client:
        for packet in (b"MSH|short", b'{"json":true}', b"MSH|\xff"):
            equal(acknowledgement(client.send_message(packet)), ("AR", ""))
        # The decoded message exceeds the limit of an HTTP event.
        equal(acknowledgement(client.send_message(result("c1", "|" * 300_000))), ("AR", "c1"))
        equal(len(history("hl7.messages")), count)
        equal(acknowledgement(client.send_message(result("c2"))), ("AA", "c2"))


def a_decoder_that_cannot_store_leaves_the_message_unanswered_for_another() -> None:
    with sender() as client:
        send_without_waiting(client, result("d1"))
        with decoder("limited-token") as process:
            assert process.stdout and "403" in process.stdout.readline()
        with decoder():
            # This only reads the next answer.
            equal(acknowledgement(client.send(b"")), ("AA", "d1"))
    equal(stored_values("d1"), ["5.4"])


def a_killed_decoder_loses_nothing_and_answers_nothing_twice() -> None:
    # The decoder's requests receive the message, store it, settle it and answer it.
    for requests in (1, 2, 3, 4):
        name = f"e{requests}"
        with sender() as client:
            send_without_waiting(client, result(name))
            with decoder(killed_after=requests) as process:
                equal(process.wait(WAIT_S), -signal.SIGKILL)
            with decoder():
                # A settled message is not redelivered, so its sender times out and sends it again.
                response = client.send_message(result(name)) if requests == 3 else client.send(b"")
                equal(acknowledgement(response), ("AA", name))
                equal(acknowledgement(client.send_message(result(f"{name}-next"))), ("AA", f"{name}-next"))
        equal(stored_values(name), ["5.4"])
    equal(get("/admin/v1/topics/hl7.raw/groups/decoder")["lag"], 0)


def the_decoder_continues_after_a_sender_has_left() -> None:
    with sender() as client:
        send_without_waiting(client, result("f1"))
    with decoder(), sender() as client:
        equal(acknowledgement(client.send_message(result("f2"))), ("AA", "f2"))
    equal(stored_values("f1"), ["5.4"])


CHECKS = [
    lines_from_nc_are_stored_and_answered,
    syslog_from_logger_is_stored,
    each_statsd_metric_is_one_event,
    a_standard_webhook_is_stored_once,
    a_stripe_webhook_is_stored_once,
    a_github_webhook_is_stored_once,
    hl7_messages_are_acknowledged_to_their_senders_and_stored_once,
    an_hl7_message_of_a_megabyte_is_stored,
    an_hl7_message_that_is_not_stored_is_rejected,
    a_decoder_that_cannot_store_leaves_the_message_unanswered_for_another,
    a_killed_decoder_loses_nothing_and_answers_nothing_twice,
    the_decoder_continues_after_a_sender_has_left,
]


def time_out(*_: object) -> None:
    raise TimeoutError("the check did not finish")


def passes(check: Callable[[], None]) -> bool:
    name = check.__name__.replace("_", " ")
    signal.alarm(4 * WAIT_S)
    try:
        check()
    except Exception:
        print(f"FAIL {name}\n{traceback.format_exc()}")
        return False
    print(f"ok {name}")
    return True


def main(home: Path) -> int:
    signal.signal(signal.SIGALRM, time_out)
    command = [os.environ["FRAMEGATE_BIN"], "--config", HERE / "framegate.toml"]
    command += ["--data-dir", home / "data", "--ports-file", home / "ports"]
    results = []
    with (home / "log").open("w") as log, subprocess.Popen(command, stderr=log) as server:
        try:
            until("the server", lambda: (home / "ports").exists() or server.poll() is not None)
            if server.poll() is None:
                addresses.update(json.loads((home / "ports").read_text()))
                results = [passes(check) for check in CHECKS]
        finally:
            server.terminate()
    failed = len(CHECKS) - sum(results)
    if failed:
        print((home / "log").read_text())
    print(f"{sum(results)} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        sys.exit(main(Path(directory)))
