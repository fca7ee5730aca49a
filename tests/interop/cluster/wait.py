"""Polling with a deadline."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

# Far above any expected outage, so that a busy machine does not fail the suite.
TIMEOUT_S = 90


def until(description: str | Callable[[], str], probe: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Returns the first truthy result of `probe`."""
    deadline = time.monotonic() + timeout_s
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {timeout_s} s for {description() if callable(description) else description}")
        time.sleep(0.1)
    return result
