"""What the clients observed. Times are those of `time.monotonic`."""

import math
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Literal

Kind = Literal["binding", "user", "token", "vhost"]
# A pushed job has a unique name. A cron job has an id and a creation time in milliseconds.
JobName = str | tuple[int, int]


@dataclass
class Resource:
    """A binding, user, token or vhost whose creation was confirmed. Its name is never used again."""

    kind: Kind
    name: str
    created: float
    secret: str = ""
    # Between these times, the resource may or may not exist. An unconfirmed deletion never ends.
    deletion_started: float = math.inf
    deleted: float = math.inf


@dataclass(frozen=True)
class Use:
    """A request that depends on a resource, and that got a definite answer."""

    resource: Resource
    # Unique. For a binding, it is the body of the confirmed message.
    name: str
    started: float
    ended: float
    # None for a binding: it was accepted if the message is in `History.routed`.
    accepted: bool | None


@dataclass
class Hold:
    """The time for which a connection got answers as the holder of an exclusive queue."""

    queue: str
    gateway: str
    # When the declaration was answered, and when the latest answered request was sent.
    acquired: float
    last_used: float


@dataclass
class RevokedStream:
    """A subscription whose token is revoked."""

    name: str
    events: list[str] = field(default_factory=list)
    # One lease after the revocation was confirmed.
    deadline: float = math.inf
    has_ended: bool = False


@dataclass
class History:
    """Every message, job and event has a unique name. An unconfirmed one may or may not have been stored."""

    confirmed_messages: list[str] = field(default_factory=list)
    delivered_messages: list[str] = field(default_factory=list)
    # The content of a second queue that is read only at the end, so that it has to survive every later fault.
    backlog: list[str] = field(default_factory=list)

    confirmed_jobs: list[str] = field(default_factory=list)
    # (name, time at which the pull was sent)
    job_runs: list[tuple[JobName, float]] = field(default_factory=list)
    # (name, time at which the acknowledgement was confirmed)
    job_completions: list[tuple[JobName, float]] = field(default_factory=list)

    confirmed_events: list[str] = field(default_factory=list)
    # When the publish of each event began.
    event_starts: dict[str, float] = field(default_factory=dict)
    # The events of each vhost and subscriber, across all of its connections.
    streams: dict[tuple[str, str], list[str]] = field(default_factory=lambda: defaultdict(list))
    loss_notices: list[object] = field(default_factory=list)
    # The connections that ended during a fault that they must survive.
    closed_streams: list[str] = field(default_factory=list)
    revoked_streams: list[RevokedStream] = field(default_factory=list)
    # The whole topic of each vhost, read at the end.
    topics: dict[str, list[str]] = field(default_factory=dict)

    # The jobs of a schedule with one slot per second.
    cron_jobs: list[tuple[int, int]] = field(default_factory=list)
    # The stored state of the schedule at the end.
    cron_executions: int = 0
    cron_next_ms: int = 0

    uses: list[Use] = field(default_factory=list)
    # The content of the queues whose bindings change, read at the end.
    routed: list[str] = field(default_factory=list)

    holds: list[Hold] = field(default_factory=list)
