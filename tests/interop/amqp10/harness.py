"""Runs the scenarios of a Python client, and prints the lines that compare.py reads."""

import contextlib
import faulthandler
import json
import multiprocessing
import signal
import sys
import time
import uuid

ADDRESS = sys.argv[1]
URL = f"amqp://guest:guest@{ADDRESS}"
WAIT_S = 10
SCENARIO_DEADLINE_S = 30
SCENARIOS = {}

# The routing and topics tutorials: the exchange type, the keys that are published, and what each set of bindings gets.
ROUTING = ("direct", ["info", "warning", "error"], {("error",): ["error"], ("info", "error"): ["info", "error"]})
TOPICS = (
    "topic",
    ["kern.critical", "kern.info", "auth.critical", "kern.disk.full"],
    {
        ("kern.*",): ["kern.critical", "kern.info"],
        ("*.critical", "#.full"): ["kern.critical", "auth.critical", "kern.disk.full"],
    },
)


class Scenario:
    """Collects the observations of one scenario, and what to close after it."""

    def __init__(self, cleanup):
        self.cleanup = cleanup
        self.prefix = f"{uuid.uuid4().hex}-"
        self.observed = {}
        self.unmet = []

    def name(self, suffix):
        """Returns a name that no other run uses. Observations show only the suffix."""
        return self.prefix + suffix

    def defer(self, close):
        def close_quietly():
            with contextlib.suppress(Exception):
                close()

        self.cleanup.callback(close_quietly)

    def plain(self, value):
        return json.loads(json.dumps(value, default=repr).replace(self.prefix, ""))

    def expect(self, label, observed, expected):
        self.observed[label] = self.plain(observed)
        if self.observed[label] != self.plain(expected):
            self.unmet.append(f"{label}: expected {json.dumps(self.plain(expected))}")

    def eventually(self, label, probe, expected):
        """Polls a state that the broker changes without a reply."""
        deadline = time.monotonic() + WAIT_S
        while (observed := probe()) != expected and time.monotonic() < deadline:
            time.sleep(0.02)
        self.expect(label, observed, expected)


def scenario(function):
    SCENARIOS[function.__name__] = function
    return function


def time_out(_signal, _frame):
    raise TimeoutError("the scenario took too long")


def run(name):
    # The timer repeats, so that it also interrupts a cleanup that hangs.
    signal.signal(signal.SIGALRM, time_out)
    signal.setitimer(signal.ITIMER_REAL, SCENARIO_DEADLINE_S, 1)
    with contextlib.ExitStack() as cleanup:
        test = Scenario(cleanup)
        try:
            SCENARIOS[name](test)
        # Some exceptions of RabbitMQ's client derive from BaseException.
        except BaseException as error:
            test.unmet.append(f"{type(error).__name__}: {error}")
        print(json.dumps({"scenario": name, "observed": test.observed, "unmet": test.unmet}), flush=True)


def main():
    names = sys.argv[2:] or list(SCENARIOS)
    print(json.dumps(names), flush=True)
    faulthandler.enable()
    # Each scenario has its own process, so that a crash in Proton's C library does not stop the rest.
    for name in names:
        child = multiprocessing.get_context("fork").Process(target=run, args=(name,))
        child.start()
        child.join()
