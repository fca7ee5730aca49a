"""Measures durable messages of 1 KiB over AMQP 1.0: go-amqp fills a durable classic queue, and then empties it.

The phases are separate because RabbitMQ accepts a message without syncing it if a consumer has already settled it.
"""

import argparse
import contextlib
import json
import os
import resource
import statistics
import subprocess
from typing import NamedTuple

from nodes import Node, running

CLIENT = f"{os.environ['FRAMEGATE_BENCH_TOOLS']}/go-amqp/client"
WARM_UP_COUNT = 2000
PHASE_SECONDS_MAX = 60


class Cost(NamedTuple):
    """The elapsed time and the CPU times of one phase, in seconds."""

    elapsed: float
    server_cpu: float
    client_cpu: float


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_phase(node: Node, phase: str, queue: str, count: int) -> Cost:
    server_cpu, client_cpu = node.cpu_seconds(), children_cpu_seconds()
    # With one thread, the client's goroutines hand over messages without waking another core.
    elapsed = subprocess.check_output(
        [CLIENT, phase, node.url, queue, str(count)], env={**os.environ, "GOMAXPROCS": "1"}, timeout=PHASE_SECONDS_MAX
    )
    return Cost(float(elapsed), node.cpu_seconds() - server_cpu, children_cpu_seconds() - client_cpu)


def measure(node: Node, queue: str, count: int) -> dict[str, Cost]:
    costs = {}
    with node.connect() as connection:
        channel = connection.channel()
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "classic"})
        for phase, expected in ("publish", count), ("consume", 0):
            costs[phase] = run_phase(node, phase, queue, count)
            held = channel.queue_declare(queue, passive=True).method.message_count
            assert held == expected, f"{node.name} holds {held} messages instead of {expected} after the {phase} phase"
        channel.queue_delete(queue)
    return {**costs, "total": Cost(*map(sum, zip(*costs.values(), strict=True)))}


def compare(nodes: list[Node], count: int, runs: int) -> None:
    for node in nodes:
        node.wait_until_ready()
        measure(node, "warm-up", min(count, WARM_UP_COUNT))
    results: dict[str, list[dict[str, Cost]]] = {node.name: [] for node in nodes}
    for run in range(runs):
        for node in nodes:
            results[node.name].append(measure(node, f"run-{run}", count))
    for phase in ("publish", "consume", "total"):
        path, rates = f"amqp10_{phase}", []
        for name, measured in results.items():
            costs = [run[phase] for run in measured]
            median = Cost(*map(statistics.median, zip(*costs, strict=True)))
            rates.append(count / median.elapsed)
            line = {
                "path": path,
                "server": name,
                "count": count,
                "rate_per_second": round(rates[-1]),
                "rates": [round(count / cost.elapsed) for cost in costs],
                "cpu_us_per_message": round(median.server_cpu * 1e6 / count, 1),
                "client_cpu_us_per_message": round(median.client_cpu * 1e6 / count, 1),
            }
            print(json.dumps(line))
        if len(rates) == 2:
            print(json.dumps({"path": path, "rate_ratio": round(rates[0] / rates[1], 2)}))


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/bench/run amqp10", description=__doc__)
    parser.add_argument("--peer", choices=["rabbitmq"], help="also measure RabbitMQ")
    parser.add_argument("--count", type=int, default=50_000, help="messages per run")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    names = ["framegate", options.peer] if options.peer else ["framegate"]
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(running(name)) for name in names]
        compare(nodes, options.count, options.runs)
        # An instrumented server writes its profile only at a clean exit.
        if child := nodes[0].child:
            child.terminate()
            child.wait(PHASE_SECONDS_MAX)


if __name__ == "__main__":
    main()
