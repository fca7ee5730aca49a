"""Checks /metrics and the files in deploy/monitoring with Prometheus and promtool."""

import json
import math
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pika

MONITORING = Path(__file__).resolve().parents[3] / "deploy" / "monitoring"
SERVER = os.environ["FRAMEGATE_HTTP"]
TIMEOUT_S = 120
AWKWARD_QUEUE = 'a "quoted" \\ café {x=1}'
# These released names break the naming conventions, and have replacements in seconds.
RELEASED_NAMES = {"framegate_snapshot_time_ms", "framegate_snapshot_freeze_us"}
# Only a cluster, or a server with an engine or with TLS, exports these.
OPTIONAL_PREFIXES = ("framegate_cluster_", "framegate_engine_", "framegate_listener_certificate_")
# For each alert, input series that make it fire within half an hour. There is one sample a minute.
ALERT_INPUTS = {
    "FramegateDown": {'up{job="framegate"}': "0+0x30"},
    "FramegateAlarm": {"framegate_alarm": "1+0x30"},
    "FramegateShardUnavailable": {"framegate_cluster_shard_ready": "0+0x30"},
    "FramegateNoStandby": {
        'framegate_cluster_standbys{shard="0"}': "0+0x30",
        'framegate_cluster_standbys{shard="1"}': "1+0x30",
    },
    "FramegateStandbyUnreachable": {
        'framegate_cluster_standbys_unreachable{shard="0"}': "1+0x30",
        'framegate_cluster_standbys_unreachable{shard="1"}': "0+0x30",
    },
    "FramegateNatsReplicaMissing": {
        'framegate_cluster_nats_replicas_current{shard="0"}': "2+0x30",
        'framegate_cluster_nats_replicas{shard="0"}': "3+0x30",
        # A restart of a NATS server must not fire the alert.
        'framegate_cluster_nats_replicas_current{shard="1"}': "3+0x27 2+0x2",
        'framegate_cluster_nats_replicas{shard="1"}': "3+0x30",
    },
    "FramegateNatsServerUnreachable": {
        "framegate_cluster_nats_servers_connected": "2+0x30",
        "framegate_cluster_nats_servers": "3+0x30",
    },
    "FramegateDiskFilling": {
        "framegate_storage_free_bytes": "1000-10x30",
        "framegate_storage_free_min_bytes": "1+0x30",
    },
    "FramegateIndexNearLimit": {"framegate_index_bytes": "8+0x30", "framegate_index_limit_bytes": "9+0x30"},
    "FramegateSlowSync": {
        'framegate_storage_sync_seconds_bucket{le="0.5"}': "0+0x30",
        'framegate_storage_sync_seconds_bucket{le="1.0"}': "0+9x30",
        'framegate_storage_sync_seconds_bucket{le="+Inf"}': "0+9x30",
    },
    "FramegateQueueBehind": {
        'framegate_queue_oldest_message_age_seconds{queue="celery"}': "0+60x30",
        # A delay queue must not fire the alert.
        'framegate_queue_oldest_message_age_seconds{queue="celery_delayed_11"}': "0+60x30",
    },
    "FramegateGroupBehind": {"framegate_group_oldest_event_age_seconds": "0+60x30"},
    "FramegateGroupBeyondRetention": {"framegate_groups_beyond_retention": "1+0x30"},
    "FramegateGroupLostEvents": {"framegate_group_lost_total": "0+1x30"},
    "FramegateRouteBlocked": {"framegate_route_blocked": "1+0x30"},
    "FramegateMessagesDiscarded": {'framegate_messages_removed_total{reason="no_route"}': "0+1x30"},
    "FramegateMessagesExpired": {'framegate_problems_total{reason="expired"}': "0+0x25 1+0x5"},
    "FramegateQueueAtLimit": {'framegate_problems_total{reason="max_length"}': "0+0x25 1+0x5"},
    "FramegateMessagesUnroutable": {'framegate_problems_total{reason="unroutable"}': "0+0x25 1+0x5"},
    "FramegateCertificateExpiring": {
        'framegate_listener_certificate_expiry_timestamp_seconds{listener="https"}': "86400+0x30",
        'framegate_listener_certificate_expiry_timestamp_seconds{listener="amqps"}': "8640000+0x30",
    },
    "FramegateSessionMessagesDropped": {"framegate_session_messages_dropped_total": "0+0x25 30+0x5"},
    "FramegateLoginsRefused": {"framegate_listener_logins_refused_total": "0+600x30"},
    "FramegateSeriesMissing": {"framegate_scrape_authenticated": "0+0x30"},
    "FramegateEngineDown": {"framegate_engine_up": "0+0x30"},
    "FramegateEnginePartitionPaused": {"framegate_engine_paused_partitions": "1+0x30"},
    "FramegateEngineLostRecords": {"framegate_engine_partition_out_of_range_total": "0+0x25 1+0x5"},
    "FramegateEngineLogTruncated": {"framegate_engine_partition_truncations_total": "0+0x25 1+0x5"},
    "FramegateEngineTopicRecreated": {"framegate_engine_partition_recreations_total": "0+0x25 1+0x5"},
    "FramegateEngineReadsFailing": {"framegate_engine_read_errors_total": "0+1x30"},
    "FramegateEngineSendsFailing": {"framegate_engine_send_errors_total": "0+1x30"},
    "FramegateSettingsDiffer": {"framegate_cluster_settings_differing": "1+0x30"},
}

results: list[bool] = []


def check(name: str, passed: bool, detail: object = "") -> None:
    results.append(passed)
    if not passed:
        print(f"FAILED {name}: {detail}")


def get(url: str, authorization: str | None = None) -> str:
    request = urllib.request.Request(url, headers={"Authorization": authorization} if authorization else {})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(request, timeout=TIMEOUT_S) as response:
        return response.read().decode()


def until(probe: Callable[[], Any]) -> Any:
    """Returns the first result that is true, or the last one after the timeout."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := probe()) and time.monotonic() < deadline:
        time.sleep(0.1)
    return result


def promtool(*arguments: str | Path, text: str = "") -> tuple[int, str]:
    done = subprocess.run(["promtool", *arguments], input=text, text=True, capture_output=True)
    return done.returncode, done.stdout + done.stderr


class Workload:
    """Keeps a backlog in two queues and a consumer group, and passes messages through a third queue."""

    def __init__(self) -> None:
        url = f"amqp://app:app-password@{os.environ['FRAMEGATE_AMQP']}?heartbeat=0"
        self.channel = pika.BlockingConnection(pika.URLParameters(url)).channel()
        self.channel.confirm_delivery()
        for queue in ("work", "backlog", AWKWARD_QUEUE):
            self.channel.queue_declare(queue, durable=True)
        for queue in ("backlog", "backlog", "backlog", AWKWARD_QUEUE):
            self.publish("", queue)
        get(f"http://{SERVER}/v1/topics/orders/events?group=billing&wait=0", "Bearer app-token")
        self.publish("amq.topic", "orders")
        # A vhost has session series once it has a session or a retained message.
        retain = ["pub", "--retain", "plugs.desk", "ON", "--url", SERVER, "--token", "app-token"]
        subprocess.run([os.environ["FRAMEGATE_BIN"], *retain], check=True, stdout=subprocess.DEVNULL)

    def publish(self, exchange: str, key: str) -> None:
        self.channel.basic_publish(exchange, key, b"body", pika.BasicProperties(delivery_mode=2))

    def step(self) -> None:
        for _ in range(4):
            self.publish("", "work")
            self.channel.basic_get("work", auto_ack=True)


class Prometheus:
    """Runs the example configuration, with the address and token of the server under test."""

    def __init__(self, home: Path) -> None:
        config = (MONITORING / "prometheus.yml").read_text()
        (home / "token").write_text("prometheus-token")
        for old, new in {
            "127.0.0.1:8080": SERVER,
            "15s": "1s",
            "alerts.yml": str(MONITORING / "alerts.yml"),
            "# authorization": "authorization",
            "/etc/prometheus/framegate-token": str(home / "token"),
        }.items():
            assert old in config, old
            config = config.replace(old, new)
        (home / "prometheus.yml").write_text(config)
        self.log = home / "log"
        self.address = ""
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data"]
                + ["--web.listen-address=127.0.0.1:0"],
                cwd=home,
                stderr=log,
            )

    def wait_until_ready(self) -> None:
        pattern = re.compile(r'"Listening on" address=(\S+)')
        assert until(lambda: "Server is ready" in self.log.read_text()), self.log.read_text()
        self.address = until(lambda: pattern.search(self.log.read_text()))[1]

    def api(self, path: str, **parameters: str) -> Any:
        query = urllib.parse.urlencode(parameters)
        return json.loads(get(f"http://{self.address}/api/v1/{path}?{query}"))["data"]

    def values(self, query: str) -> list[float]:
        values = [float(series["value"][1]) for series in self.api("query", query=query)["result"]]
        return [value for value in values if not math.isnan(value)]


def check_rules(home: Path) -> None:
    status, output = promtool("check", "config", MONITORING / "prometheus.yml")
    check("promtool accepts the configuration and the rules", status == 0, output)
    alerts = re.findall(r"- alert: (\w+)", (MONITORING / "alerts.yml").read_text())
    check("every alert has a test", alerts == list(ALERT_INPUTS), alerts)
    tests = [
        {
            "interval": "1m",
            "input_series": [{"series": series, "values": values} for series, values in inputs.items()],
            "promql_expr_test": [
                {
                    "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "30m",
                    "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1}],
                }
            ],
        }
        for alert, inputs in ALERT_INPUTS.items()
    ]
    suite = {"rule_files": [str(MONITORING / "alerts.yml")], "tests": tests}
    (home / "tests.yml").write_text(json.dumps(suite))
    status, output = promtool("test", "rules", home / "tests.yml")
    check("each alert fires for its condition", status == 0, output)


def check_exposition() -> None:
    page = get(f"http://{SERVER}/metrics", "Bearer prometheus-token")
    # promtool reads the older text format, in which a counter's metadata has the suffix too.
    counter = re.compile(r"# HELP (\S+) (.*)\n# TYPE \1 counter")
    page = counter.sub(r"# HELP \1_total \2\n# TYPE \1_total counter", page)
    _, output = promtool("check", "metrics", text=page)
    flagged = {line.split()[0] for line in output.splitlines()}
    check("promtool flags only two released names", flagged == RELEASED_NAMES, output)


def check_queries(prometheus: Prometheus, workload: Workload) -> None:
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    pending = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    for variable, value in {"$job": "framegate", "$vhost": ".*", "$__rate_interval": "1m"}.items():
        pending = [query.replace(variable, value) for query in pending]
    rule_metrics = set(re.findall(r"framegate_\w+", (MONITORING / "alerts.yml").read_text()))
    pending += sorted(name for name in rule_metrics if not name.startswith(OPTIONAL_PREFIXES))
    pending += [
        'framegate_queue_messages_ready{vhost="/", queue="backlog"} == 3',
        f"framegate_queue_messages_ready{{queue={json.dumps(AWKWARD_QUEUE)}}} == 1",
        'framegate_group_lag_events{topic="orders", group="billing"} == 1',
    ]
    queries = list(pending)

    def all_have_data() -> bool:
        workload.step()
        pending[:] = [query for query in pending if not prometheus.values(query)]
        return not pending

    until(all_have_data)
    errors = [target["lastError"] for target in prometheus.api("targets")["activeTargets"]]
    for query in queries:
        check(query, query not in pending, f"no data; scrape errors: {errors}")


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        prometheus = Prometheus(Path(folder))
        try:
            workload = Workload()
            check_rules(Path(folder))
            check_exposition()
            prometheus.wait_until_ready()
            check_queries(prometheus, workload)
        finally:
            prometheus.process.kill()
            prometheus.process.wait()
    print(f"{sum(results)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
