"""What the document of bunqueue-http cannot say: good requests are about jobs that are there, and web hooks here go to this machine."""

import json
import os
import re
from itertools import count
from urllib.request import Request, urlopen

import schemathesis
from hypothesis import strategies as st
from schemathesis.core import NOT_SET
from schemathesis.core.failures import AcceptedNegativeData
from schemathesis.generation.meta import TestPhase

schemathesis.openapi.format("cron", st.sampled_from(["*/5 * * * *", "0 0 3 * * MON", "@hourly"]))
schemathesis.openapi.format("timezone", st.sampled_from(["UTC", "Europe/Rome"]))

SERVER = f"http://{os.environ['FRAMEGATE_BUNQUEUE_HTTP']}"
NUMBERS = count()
# who works on a job, by the last part of the path
OF_WORKERS = ("ack", "fail", "progress", "heartbeat", "extend-lock", "move-to-delayed", "ack-batch", "heartbeat-batch", "extend-locks")


def post(path, body):
    request = Request(SERVER + path, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urlopen(request, timeout=30) as answer:
        return json.load(answer)


def job(does):
    """A job in the state that a request is for, and the token of its lock."""
    own = f"made-{next(NUMBERS)}"
    # in a queue of its own, which no other request has paused
    jobs = f"/queues/{own}/jobs"
    post(jobs, {"jobId": own, "delay": 3_600_000 if does == "promote" else 0})
    if does not in OF_WORKERS:
        return own, None
    return own, post(f"{jobs}/pull-batch", {"owner": "worker"})["tokens"][0]


def made(path):
    """The worker, web hook or schedule that a request is for."""
    if path.startswith("/workers"):
        return post("/workers", {"name": "w", "queues": ["q"]})["data"]["workerId"]
    if path.startswith("/webhooks"):
        return post("/webhooks", {"url": os.environ["FRAMEGATE_SINK"], "events": ["job.progress"]})["data"]["webhookId"]
    return post("/crons", {"name": f"made-{next(NUMBERS)}", "queue": "made", "repeatEvery": 3_600_000})["cron"]["name"]


def is_good(case):
    return case.meta is not None and case.meta.generation.mode.is_positive


@schemathesis.hook
def before_call(context, case, kwargs):
    """Nobody waits long here, and nothing is ever sent to another machine."""
    path = case.operation.path
    does = path.rsplit("/", 1)[1]
    if does == "wait" and (case.body is NOT_SET or case.body == {}):
        case.body = {"timeout": 1}
    for fields in (case.query, case.body):
        if isinstance(fields, dict) and ("timeout" in fields or does == "wait"):
            wait = fields.get("timeout")
            if wait is None or str(wait).replace(".", "").isdigit() and 1 < float(wait) <= 600_000:
                fields["timeout"] = 1
    if isinstance(case.body, dict) and isinstance(case.body.get("url"), str):
        case.body["url"] = os.environ["FRAMEGATE_SINK"]
    if is_good(case):
        if "vhost" in (case.query or {}):
            case.query["vhost"] = "/"
        replace_linked_queue_name(case)
        make_sense(case, path, does)


def replace_linked_queue_name(case: schemathesis.Case) -> None:
    """A link can copy the queue name from a deliberately invalid request, because that is also answered with 200."""
    name = (case.path_parameters or {}).get("queue")
    if case.meta.phase.name == TestPhase.STATEFUL and name is not None and not re.fullmatch(r"[A-Za-z0-9_.:-]{1,256}", str(name)):
        case.path_parameters["queue"] = "linked"


def make_sense(case, path, does):
    body = case.body if isinstance(case.body, dict) else {}
    # a path has one text at most
    name = next(iter(case.path_parameters or ()), "queue")
    if name != "queue" and path.startswith("/jobs"):
        case.path_parameters[name], token = job(does)
        if token:
            case.body = {**body, "token": token}
    elif name != "queue":
        case.path_parameters[name] = made(path)
    elif "ids" in body:
        held = [job(does) for _ in body["ids"][:2]]
        body["ids"] = [own for own, _ in held]
        for name, values in (("tokens", [token for _, token in held]), ("results", body["ids"]), ("durations", [1000] * len(held))):
            if name in body or name == "tokens":
                body[name] = values
    for one in body.get("jobs") or [body]:
        if one.get("dependsOn"):
            one["dependsOn"] = [job("wait")[0]]


def error(response):
    """Why something is refused; many routes do that with the status 200, as the original does."""
    try:
        answer = response.json()
    except ValueError:
        return None
    return answer.get("error") if isinstance(answer, dict) and answer.get("ok") is False else None


@schemathesis.hook
def filter_failure(context, failure, case, response):
    return not (isinstance(failure, AcceptedNegativeData) and error(response))


@schemathesis.check
def good_requests_are_not_refused(context, response, case):
    """Whatever the status is."""
    why = error(response)
    assert not (is_good(case) and response.status_code == 200 and why), why
