"""Compares what the clients observed with the final state of the cluster."""

import itertools
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence

from history import History, Hold, JobName, Use

Violations = dict[str, Sequence[object]]


def missing(expected: Iterable[str], actual: Iterable[Hashable]) -> list[str]:
    return sorted(set(expected).difference(actual))


def repeated(items: Iterable[Hashable]) -> list[Hashable]:
    return [item for item, count in Counter(items).items() if count > 1]


def runs_after_completion(history: History) -> list[JobName]:
    completed = dict(reversed(history.job_completions))
    return [name for name, pulled in history.job_runs if pulled > completed.get(name, pulled)]


def stream_differences(history: History) -> Iterator[str]:
    for (vhost, subscriber), stream in history.streams.items():
        for index, (actual, expected) in enumerate(itertools.zip_longest(stream, history.topics[vhost])):
            if actual != expected:
                yield f"{subscriber} in {vhost} received {actual} instead of {expected} at position {index}"
                break


def events_after_revocation(history: History) -> Iterator[str]:
    """Judges by when an event was published, because a busy machine may delay the arrival of an earlier one."""
    for stream in history.revoked_streams:
        for name in stream.events:
            if (delay := history.event_starts.get(name, 0) - stream.deadline) > 0:
                yield f"{stream.name} received {name}, published {delay:.3f} s after the deadline"


def cron_miscount(history: History) -> list[str]:
    """Finds a slot that was repeated after a failover, whose job has a later creation time than the first."""
    jobs = sum(created_ms < history.cron_next_ms for _, created_ms in set(history.cron_jobs))
    return [] if jobs == history.cron_executions else [f"{jobs} jobs from {history.cron_executions} executions"]


def stale_uses(uses: Iterable[tuple[Use, bool]]) -> Violations:
    """Finds the answers that ignore a confirmed change. A use that overlaps a change may have either answer."""
    found: dict[str, list[str]] = defaultdict(list)
    for use, accepted in uses:
        resource = use.resource
        if accepted and use.started > resource.deleted:
            rule, delay = f"deleted {resource.kind} still in effect", use.started - resource.deleted
        elif not accepted and resource.created < use.started and use.ended < resource.deletion_started:
            rule, delay = f"confirmed {resource.kind} not in effect", use.started - resource.created
        else:
            continue
        found[rule].append(f"{resource.name} in {use.name}, {delay:.3f} s after the change")
    return dict(found)


def shared_holds(history: History) -> Iterator[str]:
    """Finds two connections of which each used an exclusive queue after the other had acquired it."""
    holds = sorted(history.holds, key=lambda hold: hold.queue)
    for queue, group in itertools.groupby(holds, key=lambda hold: hold.queue):
        for first, second in itertools.combinations(group, 2):
            overlap = min(first.last_used - second.acquired, second.last_used - first.acquired)
            if first.acquired < second.last_used and second.acquired < first.last_used:
                yield f"{queue} on {first.gateway} and {second.gateway}, for at least {overlap:.3f} s"


def unreleased(holds: Sequence[Hold], queues: Iterable[str], gateway: str, failed: float) -> list[str]:
    """Returns those of `queues` that no client of another gateway has acquired since `gateway` failed."""
    return missing(queues, (hold.queue for hold in holds if hold.gateway != gateway and hold.acquired > failed))


def early_violations(history: History) -> Violations:
    """Returns the violations that are evident without the final state."""
    evidence: Violations = {
        "completed job ran again": runs_after_completion(history),
        "loss notice": history.loss_notices,
        "stream closed by the fault of another gateway": history.closed_streams,
        "revoked token still receives": list(events_after_revocation(history)),
        "cron slot ran twice": repeated(created_ms // 1000 for _, created_ms in set(history.cron_jobs)),
        "exclusive queue held twice": list(shared_holds(history)),
        **stale_uses((use, use.accepted) for use in history.uses if use.accepted is not None),
    }
    return {guarantee: items for guarantee, items in evidence.items() if items}


def violations(history: History) -> Violations:
    """Returns the evidence for each violated guarantee."""
    routed, topics = set(history.routed), history.topics.values()
    evidence: Violations = {
        "confirmed message not delivered": missing(history.confirmed_messages, history.delivered_messages),
        "confirmed message lost": missing(history.confirmed_messages, history.backlog),
        "stored twice": [name for stored in [history.backlog, history.routed, *topics] for name in repeated(stored)],
        "confirmed job lost": missing(history.confirmed_jobs, (name for name, _ in history.job_runs)),
        "confirmed event lost": missing(history.confirmed_events, itertools.chain(*topics)),
        "resumed stream differs": list(stream_differences(history)),
        "cron executions miscounted": cron_miscount(history),
        **stale_uses((use, use.name in routed) for use in history.uses if use.accepted is None),
        **early_violations(history),
    }
    return {guarantee: items for guarantee, items in evidence.items() if items}


def describe(found: Violations) -> str:
    return "\n".join(f"{guarantee}: {len(items)}, such as {items[:3]}" for guarantee, items in found.items())
