"""The scenario in which the engine is killed and restarted. It must run alone."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

from clients import Bunqueue, HttpAndSse, event_stream
from common import Client, Message
from engine import Record
from frames import Frame
from gateways import bind, consume_until, metric, take
from load import publishing
from protocols import ORDER
from records import assert_delivered
from suite import Suite
from wait import until

TOPIC, FEED, JOBS = "outage.orders", "outage.feed", "outage.jobs"
# How each publisher reports the refusal, as a pattern for its exception.
REFUSALS = {
    "Amqp": r"NackError",
    "HttpAndSse": r": 503 ",
    "WebSocket": r"'op': 'error'.*engine_unavailable",
    "MessageX": r"'success': False.*INTERNAL_ERROR",
    "EventMeshCloudEvent": r"'error': .engine .*outage",
    "EventMeshHttp": r": 503 ",
    "A2a": r"InternalError.*engine .*outage",
    "A2aTopic": r"-32603.*UNAVAILABLE",
}


def refusal(publisher: Client) -> str:
    try:
        publisher.publish(TOPIC, Message.new(ORDER))
    except Exception as error:
        return repr(error)
    return "a confirmation"


def engine_outage(suite: Suite) -> None:
    engine, main, restarted = suite.engine, suite.main, suite.gateway("restarted")
    [producer] = [publisher for publisher in suite.publishers if isinstance(publisher, Bunqueue)]
    publishers = [publisher for publisher in suite.publishers if publisher is not producer]
    subscriber, job = suite.client(HttpAndSse), Message.new(ORDER)

    for topic in [TOPIC, FEED, JOBS]:
        engine.create(topic)
    for topic in ["local.orders", JOBS]:
        subscriber.subscribe(topic)
    bind(main, "feed", FEED)
    bind(main, "orders", TOPIC)
    restarted.prepare("feed", FEED)
    restarted.run(engine.settings("main", FEED))
    engine.write(FEED, [Record.named("before")])
    assert take(main, "feed", 1) == take(restarted, "feed", 1) == ["before"]
    assert restarted.stop() == 0

    with publishing(main, TOPIC) as confirmed:
        until("confirms before the outage", lambda: len(confirmed) >= 20)
        engine.kill()

        with ThreadPoolExecutor(len(publishers)) as executor:
            for publisher, outcome in zip(publishers, executor.map(refusal, publishers), strict=True):
                with suite.check(f"{publisher.name} is refused while the engine is down"):
                    assert re.search(REFUSALS[publisher.name], outcome), outcome

        with suite.check("the metrics report the outage and the failed publishes"):
            assert metric(main, "framegate_engine_send_errors_total", engine="outage") >= len(publishers)
            until("framegate_engine_up to be 0", lambda: metric(main, "framegate_engine_up", engine="outage") == 0)

        with suite.check("the same connections still publish to other topics"):
            assert main.is_serving()
            for publisher in suite.publishers:
                message = Message.new(ORDER)
                publisher.publish("local.orders", message)
                assert_delivered([subscriber], "local.orders", ORDER, {"id": message.metadata["id"]})
            # A job is confirmed by its own queue, and its route then waits for the engine.
            producer.publish(JOBS, job)

        with suite.check("a gateway starts without the engine, and serves its copy of the topic"):
            restarted.run(engine.settings("main", FEED))
            events = event_stream(restarted.url(f"/v1/sse?topic={FEED}&from=earliest"))
            assert json.loads(next(events))["id"] == "before"
            assert subscriber.inbox.empty()

        with suite.check("publishing resumes by itself"):
            count = len(confirmed)
            engine.server.start()
            engine.wait_ready()
            until("confirms after the outage", lambda: len(confirmed) >= count + 20)

    with suite.check("reading resumes by itself, also in the gateway that started during the outage"):
        assert [record.name for record in engine.read(FEED)] == ["before"]
        engine.write(FEED, [Record.named("after")])
        assert take(main, "feed", 1) == take(restarted, "feed", 1) == ["after"]

    with suite.check("every confirmed message is in the engine and reaches a bound queue"):
        delivered = consume_until(main, "orders", lambda names: confirmed[-1] in names[-1:])
        missing = set(confirmed) - {record.name for record in engine.read(TOPIC)}
        assert not missing, f"falsely confirmed: {missing}"
        missing = set(confirmed) - set(delivered)
        assert not missing, f"not delivered: {missing}"

    with suite.check("a job that was routed during the outage reaches the engine"):
        assert_delivered([subscriber], JOBS, ORDER, {"id": job.metadata["id"]})
        assert {Frame.parse(record.value).attributes["id"] for record in engine.read(JOBS)} == {job.metadata["id"]}
