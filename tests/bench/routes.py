"""Measures a remote route beside RabbitMQ's shovel. Both move a full queue from or to the same remote RabbitMQ.

Both acknowledge after the target's confirm and have a prefetch of 1000. A run lasts from the first message that
the target queue reports to the last, so it excludes the start of the route or shovel.
"""

import argparse
import json
import statistics
import time

import pika
from nodes import Node, running

BODY = b"x" * 256
RUN_SECONDS_MAX = 60


def start_mover(host: Node, remote: Node, direction: str, queue: str) -> str:
    """Starts a route or shovel between two queues of one name. Returns the path that deletes it."""
    if host.name == "framegate":
        url = "from_url" if direction == "pull" else "to_url"
        route = {"name": queue, "from": f"queue:{queue}", "to": f"queue:{queue}", url: remote.url}
        host.call("POST", "/admin/v1/routes", route)
        return f"/admin/v1/routes/{queue}"
    source, target = (remote.url, "amqp://") if direction == "pull" else ("amqp://", remote.url)
    shovel = {"src-uri": source, "src-queue": queue, "dest-uri": target, "dest-queue": queue, "ack-mode": "on-confirm"}
    path = f"/api/parameters/shovel/%2F/{queue}"
    host.call("PUT", path, {"value": {**shovel, "src-prefetch-count": 1000}})
    return path


def measure(host: Node, remote: Node, direction: str, queue: str, count: int) -> tuple[float, float]:
    """Returns the messages per second, and the host's CPU time per message in microseconds."""
    source, target = (remote, host) if direction == "pull" else (host, remote)
    with source.connect() as at_source, target.connect() as at_target:
        channels = at_source.channel(), at_target.channel()
        for channel in channels:
            channel.queue_declare(queue, durable=True)
        source.fill(queue, [(pika.BasicProperties(delivery_mode=2), BODY)] * count)
        cpu, deadline = host.cpu_seconds(), time.monotonic() + RUN_SECONDS_MAX
        path = start_mover(host, remote, direction, queue)
        first, arrived = None, 0
        while arrived < count:
            assert time.monotonic() < deadline, f"{host.name} moved only {arrived} of {count} messages"
            time.sleep(0.005)
            arrived = channels[1].queue_declare(queue, passive=True).method.message_count
            if arrived and not first:
                first = time.monotonic(), arrived
        ended, cpu = time.monotonic(), host.cpu_seconds() - cpu
        assert first and first[1] < count, "the run was too short to be timed; raise --count"
        assert arrived == count, f"{host.name} delivered {arrived} messages instead of {count}"
        host.call("DELETE", path)
        for channel in channels:
            channel.queue_delete(queue)
    return (count - first[1]) / (ended - first[0]), cpu * 1e6 / count


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/bench/run routes", description=__doc__)
    parser.add_argument("--peer", choices=["rabbitmq"], help="also measure the shovel")
    parser.add_argument("--count", type=int, default=50_000, help="messages per run")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    with running("remote") as remote, running("framegate") as gateway:
        if options.peer:
            with running("rabbitmq") as peer:
                compare([gateway, peer], remote, options.count, options.runs)
        else:
            compare([gateway], remote, options.count, options.runs)


def compare(hosts: list[Node], remote: Node, count: int, runs: int) -> None:
    for node in [*hosts, remote]:
        node.wait_until_ready()
    for direction in ("pull", "push"):
        results: dict[str, list[tuple[float, float]]] = {host.name: [] for host in hosts}
        for run in range(runs):
            for host in hosts:
                results[host.name].append(measure(host, remote, direction, f"{direction}-{host.name}-{run}", count))
        path, medians = f"route_{direction}", []
        for name, figures in results.items():
            rates, cpu = zip(*figures, strict=True)
            medians.append(statistics.median(rates))
            line = {"path": path, "server": name, "count": count, "rate_per_second": round(medians[-1])}
            line |= {"rates": [round(rate) for rate in rates], "cpu_us_per_message": round(statistics.median(cpu), 1)}
            print(json.dumps(line))
        if len(medians) == 2:
            ratio = medians[0] / medians[1]
            print(json.dumps({"path": path, "rate_ratio": round(ratio, 2), "at_least": 1, "met": ratio >= 1}))


if __name__ == "__main__":
    main()
