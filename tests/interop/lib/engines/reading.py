"""Scenarios for the reader's offsets: crashes, lag and offsets that the engine no longer has."""

import json
import random
from collections.abc import Callable

from engine import Record
from gateways import Gateway, depth, get, metric, take, wait_for_growth
from load import assert_queue_matches_topic, assert_same_records, writing
from suite import Suite
from wait import until

KILLS = 6
PARTITIONS = 3
QUEUE = "copies"


def repeated_kills(suite: Suite) -> None:
    engine, topic, gateway, rng = suite.engine, "kills.orders", suite.gateway("killed"), random.Random(1)
    with suite.check(f"a bound queue gets each record exactly once through {KILLS} kills"):
        gateway.prepare(QUEUE, topic)
        engine.create(topic, PARTITIONS)
        engines = engine.settings("main", topic)
        with writing(engine, topic, PARTITIONS, batch=10) as written:
            for kill in range(KILLS):
                # Offsets must be restored both from the log and from snapshots.
                gateway.run(engines, f"limits.snapshot_every_ms = {100 if kill % 2 else 0}")
                wait_for_growth(gateway, QUEUE, rng.randrange(1, 200))
                gateway.kill()
        gateway.run(engines)
        assert_same_records(assert_queue_matches_topic(gateway, QUEUE, engine, topic, PARTITIONS), written)
        assert gateway.stop() == 0


def partition_status(gateway: Gateway, topic: str) -> dict[str, object]:
    [engine] = json.loads(get(gateway, "/admin/v1/engines"))["engines"]
    return next((partition for partition in engine["partitions"] if partition["topic"] == topic), {})


def lag(suite: Suite) -> None:
    engine, topic, gateway = suite.engine, "lag.orders", suite.gateway("lagging")
    names = [f"record-{number}" for number in range(30)]
    capacity = 10

    def wait_for_lag(expected: int) -> None:
        def reported() -> tuple[object, object]:
            sample = metric(gateway, "framegate_engine_partition_lag_records", engine="main", topic=topic, partition=0)
            return sample, partition_status(gateway, topic).get("lag")

        until(lambda: f"a lag of {expected}, not {reported()}", lambda: reported() == (expected, expected))

    with suite.check("a full queue pauses its partition, and the metrics and the admin API report the lag"):
        gateway.prepare(QUEUE, topic, {"x-max-length": capacity, "x-overflow": "reject-publish"})
        engine.create(topic)
        gateway.run(engine.settings("main", topic))
        engine.write(topic, [Record.named(name) for name in names[:capacity]])
        until("the queue to be full", lambda: depth(gateway, QUEUE) == capacity)
        wait_for_lag(0)
        engine.write(topic, [Record.named(name) for name in names[capacity:]])
        wait_for_lag(len(names) - capacity)
        until("the partition to be paused", lambda: partition_status(gateway, topic)["paused"])

    with suite.check("the partition resumes once the queue has room"):
        assert take(gateway, QUEUE, len(names)) == names
        wait_for_lag(0)
        assert metric(gateway, "framegate_engine_partition_read_records_total", topic=topic) == len(names)
        assert gateway.stop() == 0


def check_offset_reset(suite: Suite, name: str, invalidate: Callable[[str], list[str]]) -> None:
    """Reads ten records. `invalidate` then makes the next offset invalid, and returns the names of what remains."""
    engine, topic, gateway = suite.engine, f"{name}.orders", suite.gateway(name)
    gateway.prepare(QUEUE, topic)
    engine.create(topic)
    engine.write(topic, [Record.named(f"old-{number}") for number in range(10)])
    gateway.run(engine.settings("main", topic))
    take(gateway, QUEUE, 10)
    assert gateway.stop() == 0

    remaining = invalidate(topic)
    gateway.run(engine.settings("main", topic))
    assert take(gateway, QUEUE, len(remaining)) == remaining
    assert metric(gateway, "framegate_engine_partition_out_of_range_total", topic=topic, partition=0) == 1
    assert any("ERROR" in line and topic in line and "earliest record" in line for line in gateway.log().splitlines())
    assert gateway.stop() == 0


def offset_beyond_end(suite: Suite) -> None:
    def recreate(topic: str) -> list[str]:
        names = ["new-0", "new-1"]
        suite.engine.delete(topic)
        suite.engine.create(topic)
        suite.engine.write(topic, [Record.named(name) for name in names])
        return names

    with suite.check("a recreated topic is reported, and read from its earliest record"):
        check_offset_reset(suite, "recreated", recreate)
