"""What the document of /v1 cannot say: which parameters of a good request go together, and that web hooks here go to this machine."""

import os
import zlib
from urllib.parse import unquote, urlsplit

import schemathesis
from hypothesis import strategies as st
from schemathesis.core import NOT_SET
from schemathesis.core.failures import AcceptedNegativeData

schemathesis.openapi.format("cesql", st.sampled_from(["TRUE", "type LIKE 'a%'", "EXISTS subject AND LENGTH(id) > 1"]))

WAITS = {str(seconds) for seconds in range(301)}
WITH_TOPICS = ("topic", "slow", "buffer", "lastEventId", "since", "rewind", "filter")
RETRIES = ("maxAttempts", "scheduleMs")
WITH_MEMBERS = ("ack", "credit", "member", "distribution", "from", *RETRIES)
HOUR_MS = 3_600_000


def without(query, names):
    for name in names:
        query.pop(name, None)


def stream(query):
    """One source: a queue, a group of one topic, or topics; and what belongs to it."""
    if ".0:" in str(query.get("from")):
        # Cursors come from the server.
        query["from"] = "a.0:0"
    if "queue" in query or "group" in query:
        without(query, ("presence", "live", "end"))
        query.setdefault("ack", "auto")
        if query.get("from") == "last_per_topic":
            query["from"] = "latest"
    if "queue" in query:
        without(query, (*WITH_TOPICS, "group", "member", "distribution", "from", *RETRIES))
    else:
        query["topic"] = (query.get("topic") or []) + ["t"]
        if "group" in query:
            query["topic"] = ["t"]
            without(query, ("slow", "buffer", "since", "rewind"))
            member(query)
        else:
            without(query, WITH_MEMBERS)
            if "since" in query:
                query.pop("rewind", None)
    if query.get("ack") != "explicit":
        query.pop("credit", None)
        query.pop("lease", None)
    else:
        query.pop("encoding", None)
    if str(query.get("control")).lower() == "false":
        without(query, ("presence", "live", "errors"))
    if query.get("slow") != "drop_oldest":
        query.pop("buffer", None)


def member(query):
    """Filters make a group `filtered`, and it stays as it was made; so all settings have a group of their own. CESQL is for topics."""
    if "sql" in str(query.get("filter")):
        del query["filter"]
    if query.get("distribution") == "ordered" and query.get("ack") == "auto":
        del query["distribution"]
    if "filter" in query and query.get("distribution") != "ordered":
        query["distribution"] = "filtered"
    kind = zlib.crc32(ascii([query.get(name) for name in ("distribution", "filter", *RETRIES)]).encode())
    query["group"] = f"{kind:x}-{query['group']}"[:60]


def polled(query):
    """A lease needs explicit acks."""
    if query.get("ack") == "auto":
        query.pop("lease", None)
    if "group" in query:
        member(query)


def history(query):
    """`since` is an alias."""
    if "from" in query:
        query.pop("since", None)


def published(query):
    """An ephemeral event cannot be retained."""
    if "ephemeral" in query:
        query.pop("retain", None)


def addressed(query):
    """The topic of an event without a subject."""
    query.setdefault("topic", "t")
    published(query)


def replayed(query):
    """A replay does not end before it starts."""
    if "until" in query:
        query["until"] = "latest"


def erased(query):
    """The limit on a pattern counts bytes, and a final dot is refused as the sign of an unescaped `#`."""
    pattern = str(query.get("pattern")).encode()[:254].decode(errors="ignore")
    query["pattern"] = f"{pattern}#" if pattern.endswith(".") else pattern


TOGETHER = {
    "eraseTopics": erased,
    "replaySubscription": replayed,
    "stream": stream,
    "streamHead": stream,
    "poll": polled,
    "pollQueue": polled,
    "history": history,
    "publish": published,
    "publishBySubject": addressed,
}


def effective(case):
    """Drops what would have no effect: a type beside an event's own, and the options of another webhook mode."""
    if case.query and "cloudevents" in str(case.media_type):
        case.query.pop("type", None)
    if "subscriptions" in case.path and isinstance(case.body, dict):
        if case.body.get("mode") != "batched":
            without(case.body, ("maxBatch", "maxWaitMs"))
        if case.body.get("mode") != "binary":
            (case.body.get("protocolsettings") or {}).pop("headerEncoding", None)


def due(body):
    """A job has one time, which is at most ten years away."""
    if "delay" in body:
        body.pop("runAt", None)
    elif "runAt" in body:
        body["runAt"] = "2030-01-31T09:00:00+01:00"


def job(body, index=0):
    """Its texts become attributes of an event, and their limits count bytes. The ids of an array differ."""
    for name in ("id", "name", "groupId"):
        if name in body and not (body[name].isascii() and body[name].isprintable()):
            body[name] = "t"
    if "id" in body:
        body["id"] = f"{index}-{body['id']}"[:4096]
    due(body)


def added(body):
    for index, one in enumerate(body if isinstance(body, list) else [body]):
        job(one, index)


def rescheduled(body):
    due(body)
    if "runAt" not in body:
        body.setdefault("delay", 0)


def scheduled(body):
    """One timing, which is too slow to flood the server."""
    if "cron" in body or "every" not in body:
        body.pop("every", None)
        body["cron"] = "0 9 1 1 *"
        if "timezone" in body:
            body["timezone"] = "Europe/Berlin"
    else:
        body.pop("timezone", None)
        body["every"] = max(body["every"], HOUR_MS)
    job(body.get("job", {}))


BODIES = {"addJobs": added, "rescheduleJob": rescheduled, "setJobSchedule": scheduled}


def plain(value):
    """To JSON Schema 5.0 is an integer, to CloudEvents it is not."""
    if isinstance(value, dict):
        return {name: plain(member) for name, member in value.items()}
    if isinstance(value, list):
        return [plain(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value


def is_url(text):
    try:
        return isinstance(text, str) and bool(urlsplit(text).hostname)
    except ValueError:
        return False


@schemathesis.hook
def before_call(context, case, kwargs):
    """Good requests are made to make sense. Bad ones stay as they are, but nothing is ever sent to another machine."""
    operation = case.operation.definition.raw.get("operationId")
    is_good = case.meta is not None and case.meta.generation.mode.is_positive
    if is_good and operation in TOGETHER:
        case.query = dict(case.query or {})
        TOGETHER[operation](case.query)
    if isinstance(case.query, dict) and str(case.query.get("wait")) in WAITS:
        case.query["wait"] = 0
    if operation in ("request", "requestQueue"):
        # nobody replies here
        case.headers["Prefer"] = "wait=0"
    if is_good:
        case.body = plain(case.body)
        effective(case)
        if operation in BODIES and isinstance(case.body, (dict, list)):
            BODIES[operation](case.body)
        if {"*", "#"} & set(unquote(str((case.path_parameters or {}).get("topic")))):
            if operation == "poll":
                # A group on a pattern starts at the latest event.
                case.query.pop("from", None)
            else:
                # Schemathesis reuses the values of a path that has succeeded, but only a poll takes a pattern.
                case.path_parameters["topic"] = "t"
        config = case.body.get("config") if isinstance(case.body, dict) else None
        if isinstance(config, dict) and {"*", "#"} & set(str(config.get("topic"))):
            # A pattern starts at the latest event, and must not match its dead-letter topic.
            config.pop("from", None)
            without(case.body, ("deadLetterTopic", "attemptTopic"))
        if isinstance(case.body, dict) and case.body.get("attemptTopic"):
            # A patch does not show the subscription's pattern, which may match every topic.
            case.body["attemptTopic"] = "attempts-of-all" if config else None
        if isinstance(case.body, dict) and case.body.get("deadLetterTopic"):
            # not the topic that the subscription is to
            case.body["deadLetterTopic"] = "dead-letters-of-all"
    if isinstance(case.body, dict) and "sink" in case.body and (is_good or is_url(case.body["sink"])):
        case.body["sink"] = os.environ["FRAMEGATE_SINK"]


def removes(value):
    """Null takes a member away in a merge patch, however deep it stands."""
    return value is None or isinstance(value, dict) and any(map(removes, value.values()))


def is_merged(patch):
    """It says something of a member only: what is left out stays, the kind of a credential too."""
    credential = patch.get("sinkcredential")
    inner = [member for member in patch.values() if isinstance(member, dict)]
    return any(map(removes, inner)) or isinstance(credential, dict) and "credentialtype" not in credential


@schemathesis.hook
def filter_failure(context, failure, case, response):
    """Some that are meant to be bad are good: no body and null are data of an event, and a patch says less than a whole."""
    publishes = "*/*" in case.operation.definition.raw.get("requestBody", {}).get("content", {})
    is_event = publishes and case.body in (NOT_SET, None)
    is_patch = case.method == "PATCH" and isinstance(case.body, dict) and is_merged(case.body)
    return not (isinstance(failure, AcceptedNegativeData) and (is_event or is_patch))
