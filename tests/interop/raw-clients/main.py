"""Runs the raw clients of docs/examples against the server, and compares them with the manual."""

import os
import pathlib
import subprocess
import sys
import threading
import traceback
import urllib.request

import kills

DOCS = pathlib.Path(__file__).resolve().parents[3] / "docs"
LINES_MAX = 30
TIMEOUT_SECONDS = 60
CLIENTS = {
    "json_client.py": ("FRAMEGATE_MESSAGEX", "protocols/messagex.md"),
    "msgpack_client.py": ("FRAMEGATE_BUNQUEUE", "protocols/bunqueue.md"),
}


def command(name):
    return [sys.executable, DOCS / "examples" / name, os.environ[CLIENTS[name][0]].rsplit(":", 1)[1]]


def run(name, **environment):
    options = {"capture_output": True, "text": True, "timeout": TIMEOUT_SECONDS}
    return subprocess.run(command(name), env=os.environ | environment, check=False, **options)


def clients_have_at_most_30_lines():
    for name in CLIENTS:
        lines = len((DOCS / "examples" / name).read_text().splitlines())
        assert lines <= LINES_MAX, f"{name} has {lines} lines"


def manual_leads_with_each_client():
    for name, (_, page) in CLIENTS.items():
        first_block = (DOCS / page).read_text().split("```")[1].split("\n", 1)[1]
        assert first_block == (DOCS / "examples" / name).read_text(), f"{page} differs from {name}"


def json_client_receives_its_own_event_and_one_from_http():
    url = f"http://{os.environ['FRAMEGATE_HTTP']}/v1/topics/orders.eu.paid/events"
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {os.environ['FRAMEGATE_TOKEN']}"}
    with subprocess.Popen(command("json_client.py"), stdout=subprocess.PIPE, text=True) as client:
        watchdog = threading.Timer(TIMEOUT_SECONDS, client.kill)
        watchdog.start()
        try:
            line = client.stdout.readline()
            assert line.startswith("TOPIC_MESSAGE orders.new {'id': 7} "), line
            urllib.request.urlopen(urllib.request.Request(url, b"[8]", headers), timeout=TIMEOUT_SECONDS).close()
            line = client.stdout.readline()
            assert line.startswith("TOPIC_MESSAGE orders.eu.paid [8] "), line
        finally:
            watchdog.cancel()
            client.kill()


def changed_command(name, old, new):
    python, path, port = command(name)
    assert old in path.read_text()
    return [python, "-c", path.read_text().replace(old, new), port]


def json_client_can_publish_repeatedly():
    repeated = changed_command("json_client.py", 'send("TOPIC_PUBLISH"', 'for _ in range(20): send("TOPIC_PUBLISH"')
    with subprocess.Popen(repeated, stdout=subprocess.PIPE, text=True) as client:
        watchdog = threading.Timer(TIMEOUT_SECONDS, client.kill)
        watchdog.start()
        lines = [client.stdout.readline() for _ in range(20)]
        watchdog.cancel()
        client.kill()
    assert all(line.startswith("TOPIC_MESSAGE") for line in lines), lines


def msgpack_client_sends_a_timestamp_as_a_float():
    for value, expected in [("1767225600000", "must be JSON serializable"), ("1767225600000.0", "000.0} completed")]:
        changed = changed_command("msgpack_client.py", '"month": 7', f'"at": {value}')
        result = subprocess.run(changed, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        assert expected in result.stdout + result.stderr, result


def msgpack_client_completes_its_job():
    result = run("msgpack_client.py")
    assert (result.returncode, result.stdout) == (0, "monthly {'month': 7} completed\n"), result


def json_client_reports_a_refused_login():
    result = run("json_client.py", FRAMEGATE_TOKEN="wrong")
    assert result.returncode == 1 and result.stderr.startswith("AUTH_FAILED: "), result


def msgpack_client_reports_a_refused_login():
    result = run("msgpack_client.py", FRAMEGATE_TOKEN="wrong")
    assert (result.returncode, result.stderr) == (1, "Invalid token\n"), result


def manual_shows_the_reliable_client():
    assert (DOCS / "examples/reliable_client.py").read_text() in (DOCS / "protocols/messagex.md").read_text()


def reliable_client_delivers_10000_events_once_through_two_kills():
    kills.deliver_through_kills(DOCS / "examples/reliable_client.py")


CHECKS = [
    clients_have_at_most_30_lines,
    manual_leads_with_each_client,
    json_client_receives_its_own_event_and_one_from_http,
    msgpack_client_completes_its_job,
    json_client_can_publish_repeatedly,
    msgpack_client_sends_a_timestamp_as_a_float,
    json_client_reports_a_refused_login,
    msgpack_client_reports_a_refused_login,
    manual_shows_the_reliable_client,
    reliable_client_delivers_10000_events_once_through_two_kills,
]

failed = 0
for check in CHECKS:
    try:
        check()
        print(f"ok {check.__name__}")
    except Exception:
        failed += 1
        print(f"FAIL {check.__name__}\n{traceback.format_exc()}")
print(f"{len(CHECKS) - failed} passed, {failed} failed")
sys.exit(bool(failed))
