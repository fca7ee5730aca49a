"""Injects faults into a cluster under load, and checks that nothing confirmed is lost or ignored.

By default, runs most faults once and then shows that the checker fails when fencing is disabled.
NATS_VERSION selects the release of NATS, such as 2.11.0.
"""

import argparse
import contextlib
import os
import random
import subprocess
import sys
import time

from checker import describe, early_violations, violations
from checker_test import checker_detects_each_violation
from clients import VHOSTS, publish_messages, read_queue, retry
from faults import DEFAULT_FAULTS, FAULTS
from harness import Report, check_history, cluster_under_load, run_suite
from history import History
from wait import TIMEOUT_S


def run_faults(report: Report, names: list[str], seed: int, tls: bool) -> None:
    # A gateway closes its subscribers after this long without an owner. A busy machine can exceed the default.
    environment = {"FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS": str(TIMEOUT_S * 1000)}
    with cluster_under_load(len(names), environment=environment, tls=tls, edge=True) as (cluster, workload):
        reported: set[str] = set()
        for number, name in enumerate(names, 1):
            with report.check(f"{number}/{len(names)} {name}"):
                # A generator for each fault keeps its choices independent of the course of the earlier ones.
                rng = random.Random(f"{seed} {number}")
                # Progress ends just after a cron slot. The delay spreads the faults across the slot.
                time.sleep(rng.random())
                FAULTS[name](cluster, workload, rng)
                cluster.owners()
                workload.wait_for_progress()
                workload.unprotect_streams()
                cluster.jetstream.wait_replicated()
            # The final check fails on these. Printing them now shows which fault caused them.
            if (found := early_violations(workload.history)).keys() - reported:
                print(describe({rule: items for rule, items in found.items() if rule not in reported}))
                reported.update(found)
        with report.check("nothing confirmed is lost or ignored, and nothing exclusive happened twice"):
            check_history(cluster, workload)


def run_without_fencing(report: Report, tls: bool) -> None:
    # Unfenced writes also corrupt the log, which stops any gateway that reads them. The successor reads none as long
    # as it takes no snapshot and serves only the backlog.
    environment = {
        "FRAMEGATE_FAULTS": "no-fencing",
        "FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS": "0",
        # Keeps a busy machine from causing an earlier takeover.
        "FRAMEGATE_CLUSTER__LEASE_MS": "6000",
    }
    unfenced = cluster_under_load(1, changes=False, environment=environment, sharded=False, tls=tls)
    with report.check("the checker fails without fencing"), unfenced as (cluster, workload):
        deposed = cluster.owner()
        successor, standby = cluster.without(deposed)
        standby.kill()
        with deposed.nats_network.partitioned(drops=False):
            cluster.owner([successor])
            workload.wait_for_progress([successor])
            workload.close()
        workload.stop_publishers()
        # The publish that the partition interrupted may have been stored before the takeover, so send another.
        with contextlib.closing(publish_messages(deposed, workload.history, VHOSTS[0])) as session:
            next(session)
        confirmed = workload.history.confirmed_messages
        backlog = [name for vhost in VHOSTS for name in retry(read_queue, successor, vhost, "backlog")]
        lost = violations(History(confirmed_messages=confirmed, backlog=backlog)).get("confirmed message lost", [])
        print(f"without fencing, {len(lost)} of {len(confirmed)} confirmed messages were lost: {lost}")
        assert confirmed[-1] in lost and all(str(name).startswith(deposed.name) for name in lost)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/run --only cluster", description=__doc__)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--random", type=int, metavar="N", help="run N random faults")
    mode.add_argument("--fault", action="append", choices=FAULTS, help="run this fault; may be repeated")
    mode.add_argument("--no-fencing", action="store_true", help="only show that the checker fails without fencing")
    parser.add_argument("--seed", type=int, default=1, help="seeds the faults, their delays and their targets")
    parser.add_argument("--tls", action="store_true", help="use TLS between the gateways, and from them to NATS")
    options = parser.parse_args()
    if options.random is not None and options.random < 1:
        parser.error(f"invalid --random {options.random}: expected at least 1")
    selected = options.fault or random.Random(options.seed).choices(list(FAULTS), k=options.random or 0)

    def checks(report: Report) -> None:
        version = subprocess.check_output([os.environ["NATS_SERVER"], "--version"], text=True).strip()
        print(f"{version}, {'with' if options.tls else 'without'} TLS, seed {options.seed}")
        with report.check("the checker detects each violation"):
            checker_detects_each_violation()
        if not options.no_fencing:
            run_faults(report, selected or DEFAULT_FAULTS, options.seed, options.tls)
        if not selected:
            run_without_fencing(report, options.tls)

    return run_suite(checks)


if __name__ == "__main__":
    sys.exit(main())
