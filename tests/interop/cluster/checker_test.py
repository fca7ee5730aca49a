"""Shows that each rule of the checker detects its violation and no other."""

from dataclasses import replace
from typing import Any

from checker import unreleased, violations
from history import History, Hold, Kind, Resource, RevokedStream, Use

CREDENTIALS_AND_VHOSTS: list[Kind] = ["user", "token", "vhost"]


def resource(kind: Kind) -> Resource:
    return Resource(kind, "r", created=10, deletion_started=20, deleted=30)


BINDING, TOKEN = resource("binding"), resource("token")
# The outcome of this deletion is unknown.
DOUBTFUL = Resource("token", "d", created=10, deletion_started=20)

# Redeliveries, stored but unconfirmed messages, and either answer during a change are allowed.
VALID = History(
    confirmed_messages=["a"],
    delivered_messages=["a", "a", "b"],
    backlog=["a", "b"],
    confirmed_jobs=["j"],
    job_runs=[("j", 1), ("j", 2)],
    job_completions=[("j", 3)],
    confirmed_events=["x", "z"],
    event_starts={"x": 1, "y": 2, "z": 3},
    streams={("/", "s"): ["x", "y", "z"], ("shop", "s"): ["v"]},
    revoked_streams=[RevokedStream("r", ["x", "y"], deadline=2.5)],
    topics={"/": ["x", "y", "z"], "shop": ["v"]},
    cron_jobs=[(1, 1000), (1, 1000), (2, 4500), (3, 5000)],
    cron_executions=2,
    cron_next_ms=5000,
    uses=[
        Use(TOKEN, "during the creation", 9, 11, False),
        Use(TOKEN, "valid", 11, 12, True),
        Use(TOKEN, "into the deletion", 19, 21, False),
        Use(TOKEN, "beyond the deletion", 29, 35, True),
        Use(TOKEN, "revoked", 31, 32, False),
        Use(DOUBTFUL, "kept", 90, 91, True),
        Use(DOUBTFUL, "gone", 92, 93, False),
        Use(BINDING, "bound", 11, 12, None),
        Use(BINDING, "during the unbinding", 19, 21, None),
        Use(BINDING, "unbound", 31, 32, None),
    ],
    routed=["bound", "unconfirmed"],
    holds=[
        # The answer to the first declaration arrives after its connection has lost the queue.
        Hold("q", "g2", acquired=3, last_used=0),
        Hold("q", "g0", acquired=1, last_used=5),
        Hold("q", "g1", acquired=6, last_used=9),
        Hold("other", "g0", acquired=1, last_used=9),
    ],
)

INVALID: list[tuple[str, dict[str, Any]]] = [
    ("confirmed message not delivered", {"delivered_messages": ["b"]}),
    ("confirmed message lost", {"backlog": ["b"]}),
    ("stored twice", {"backlog": ["a", "a"]}),
    ("stored twice", {"routed": ["bound", "bound"]}),
    ("stored twice", {"streams": {}, "topics": {"/": ["x", "z", "z"]}}),
    ("confirmed job lost", {"job_runs": []}),
    ("completed job ran again", {"job_runs": [("j", 1), ("j", 4)]}),
    ("confirmed event lost", {"confirmed_events": ["w"]}),
    ("resumed stream differs", {"streams": {("/", "s"): ["x", "z"]}}),
    ("resumed stream differs", {"streams": {("/", "s"): ["x", "y"]}}),
    ("resumed stream differs", {"streams": {("/", "s"): ["x", "y", "z", "z"]}}),
    ("loss notice", {"loss_notices": [{"lost": True}]}),
    ("stream closed by the fault of another gateway", {"closed_streams": ["s"]}),
    ("revoked token still receives", {"revoked_streams": [RevokedStream("r", ["x", "y"], deadline=1.5)]}),
    ("cron slot ran twice", {"cron_jobs": [(1, 1000), (2, 1900)]}),
    ("cron executions miscounted", {"cron_executions": 1}),
    ("confirmed binding not in effect", {"routed": []}),
    ("deleted binding still in effect", {"routed": ["bound", "unbound"]}),
    *(
        (f"deleted {kind} still in effect", {"uses": [Use(resource(kind), "u", 31, 32, True)]})
        for kind in CREDENTIALS_AND_VHOSTS
    ),
    *(
        (f"confirmed {kind} not in effect", {"uses": [Use(resource(kind), "u", 11, 12, False)]})
        for kind in CREDENTIALS_AND_VHOSTS
    ),
    ("exclusive queue held twice", {"holds": [Hold("q", "g0", 1, 5), Hold("q", "g1", 4, 9)]}),
    # The second connection only declares the queue.
    ("exclusive queue held twice", {"holds": [Hold("q", "g0", 1, 5), Hold("q", "g1", 3, 2)]}),
]


def checker_detects_each_violation() -> None:
    assert violations(VALID) == {}, violations(VALID)
    for expected, change in INVALID:
        found = list(violations(replace(VALID, **change)))
        assert found == [expected], f"{change}: expected {expected!r}, found {found}"

    assert unreleased(VALID.holds, ["q", "other"], "g0", failed=5) == ["other"]
    # Neither an earlier holder nor a client of the failed gateway shows a release.
    assert unreleased(VALID.holds, ["q"], "g0", failed=7) == ["q"]
    assert unreleased(VALID.holds, ["q"], "g1", failed=5) == ["q"]
