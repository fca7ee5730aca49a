"""Creates one stored object of each kind, and lists the requests that read them back."""

import pika
from server import wait_until

DAY_MS = 86_400_000
WEBHOOK_SECRET = "whsec_" + "QUFB" * 8


def event(number, **attributes):
    return {"specversion": "1.0", "id": f"e{number}", "source": "/shop", "type": "order", "data": {"n": number},
            **attributes}


class Writer:
    """Writes objects whose names start with `prefix`. No delivery to `url` is ever left pending."""

    def __init__(self, server, prefix, url):
        self.server, self.prefix, self.url = server, prefix, url
        self.call = server.call
        self.checks = []

    def write_all(self):
        for step in [self.exchanges, self.queues, self.amqp_messages, self.topics, self.jobs, self.flows,
                     self.job_settings, self.webhooks, self.eventmesh, self.a2a]:
            step(self.prefix)
        return self.checks

    def check(self, listener, request, body=None):
        self.checks.append({"listener": listener, "request": request, "body": body})

    def messagex(self, command, **payload):
        return self.call("messagex", command, payload)

    def bunqueue(self, command, **fields):
        return self.call("bunqueue", command, fields)

    def declare(self, queue, **arguments):
        self.messagex("QUEUE_DECLARE", name=queue, durable=True, arguments=arguments)
        self.check("messagex", "QUEUE_GET", {"name": queue})

    def publish(self, queue, body, **options):
        self.messagex("PUBLISH", queueName=queue, body=body, persistent=True, **options)

    def settle_next(self, queue, command):
        self.messagex(command, deliveryTag=self.messagex("GET", queueName=queue)["message"]["deliveryTag"])

    def exchanges(self, p):
        self.declare(f"{p}.bound")
        for name, kind, arguments, key, criteria in [
            ("fanout", "fanout", {}, "", {}),
            ("direct", "direct", {"alternateExchange": f"{p}.fanout"}, "a.b", {}),
            ("topic", "topic", {}, "a.#", {}),
            ("headers", "headers", {}, "", {"x-match": "any", "tier": "gold", "size": 3, "rush": True}),
            ("hash", "x-consistent-hash", {"hashHeader": "tier"}, "7", {}),
            ("hash-id", "x-consistent-hash", {"hashProperty": "messageId"}, "2", {}),
            ("delayed", "x-delayed-message", {"delayedType": "topic"}, "a.*", {}),
        ]:
            exchange = f"{p}.{name}"
            self.messagex("EXCHANGE_DECLARE", name=exchange, type=kind, durable=True, arguments=arguments)
            self.messagex("BIND", queueName=f"{p}.bound", exchangeName=exchange, routingKey=key, arguments=criteria)
            message = {"exchangeName": exchange, "routingKey": "a.b", "headers": {"tier": "gold"}, "body": name}
            self.check("messagex", "PUBLISH", message)
        self.messagex("PUBLISH", exchangeName=f"{p}.delayed", routingKey="a.b", body="held", persistent=True,
                      delay=DAY_MS)
        self.messagex("EXCHANGE_DECLARE", name=f"{p}.inner", type="fanout", durable=True, internal=True,
                      autoDelete=True)
        self.messagex("EXCHANGE_BIND", destinationExchange=f"{p}.inner", exchangeName=f"{p}.topic", routingKey="b.*")
        for command in ["BIND", "UNBIND"]:
            self.messagex(command, queueName=f"{p}.bound", exchangeName=f"{p}.topic", routingKey="unbound")
        self.check("messagex", "BINDING_LIST", {"queueName": f"{p}.bound"})
        self.check("http", f"GET /admin/v1/bindings?exchange={p}.topic")
        for kind, extra in [("exchanges", {"kind": "direct"}), ("queues", {}), ("topics", {})]:
            self.call("http", f"POST /admin/v1/{kind}", {"name": f"{p}.deleted", **extra})
            self.call("http", f"DELETE /admin/v1/{kind}/{p}.deleted")
            self.check("http", f"GET /admin/v1/{kind}?name={p}.deleted")
        self.check("http", f"GET /admin/v1/exchanges?name={p}.*")

    def queues(self, p):
        self.declare(f"{p}.dead")
        self.declare(f"{p}.limited", deadLetterExchange="", deadLetterRoutingKey=f"{p}.dead", messageTtl=DAY_MS,
                     expires=2 * DAY_MS, maxLength=9, maxLengthBytes=9999, overflow="reject-publish-dlx",
                     singleActiveConsumer=True, deliver="durable")
        self.declare(f"{p}.quorum", queueType="quorum", deliveryLimit=5)
        self.declare(f"{p}.priority", maxPriority=9)
        self.declare(f"{p}.later")
        for body in ["acked", "rejected", "kept"]:
            self.publish(f"{p}.limited", body, headers={"tier": "gold"}, properties={"correlationId": body})
        self.settle_next(f"{p}.limited", "ACK")
        self.settle_next(f"{p}.limited", "REJECT")
        self.publish(f"{p}.quorum", {"requeued": True})
        self.settle_next(f"{p}.quorum", "NACK")
        for priority in [1, 8]:
            self.publish(f"{p}.priority", priority, properties={"priority": priority})
        self.publish(f"{p}.later", "tomorrow", delay=DAY_MS)
        for name in ["dead", "limited", "quorum", "priority", "later"]:
            self.check("http", f"GET /admin/v1/queues/{p}.{name}/messages")
            self.check("messagex", "GET", {"queueName": f"{p}.{name}", "autoAck": True})

    def amqp_messages(self, p):
        """The test reads these over AMQP."""
        with pika.BlockingConnection(pika.ConnectionParameters(*self.server.address("amqp"), "tenant")) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare(f"{p}.amqp", durable=True, arguments={"x-queue-type": "classic", "x-max-length": 5})
            channel.queue_declare(f"{p}.stream", durable=True, arguments={"x-queue-type": "stream", "x-max-age": "7D"})
            channel.queue_bind(f"{p}.stream", "amq.direct", p)
            properties = pika.BasicProperties("text/plain", headers={"n": 7}, delivery_mode=2, app_id="shop")
            for body in [b"small", b"head" + bytes(1 << 20) + b"tail"]:
                channel.basic_publish("", f"{p}.amqp", body, properties)
            for body in [b"first", b"second"]:
                channel.basic_publish("amq.direct", p, body, properties)
        self.check("http", f"GET /admin/v1/queues?vhost=tenant&name={p}.*")
        self.check("http", f"GET /admin/v1/topics/{p}.stream?vhost=tenant")

    def topics(self, p):
        events = f"/v1/topics/{p}.orders/events"
        self.call("http", "POST /admin/v1/topics", {"name": f"{p}.orders", "age_ms_max": 3 * DAY_MS})
        self.call("http", "POST /admin/v1/topics", {"name": f"{p}.trimmed", "bytes_max": 300})
        for number in range(5):
            self.call("http", f"POST {events}", event(number, partitionkey="k", rush=True))
            self.call("http", f"POST /v1/topics/{p}.trimmed/events", event(number))
        ids = [each["framegateackid"] for each in self.call("http", f"GET {events}?group=billing&from=earliest&max=4")]
        nacks = [ids[1], {"id": ids[3], "delay": 3_600_000}]
        self.call("http", "POST /v1/acks", {"acks": [ids[0], ids[2]], "nacks": nacks})
        self.call("http", f"GET {events}?group=sticky&distribution=sticky&from=offset:3&max=1&ack=auto")
        for topic in ["orders", "trimmed"]:
            self.check("http", f"GET /admin/v1/topics/{p}.{topic}")
            self.check("http", f"GET /v1/topics/{p}.{topic}/history")
        self.check("eventmesh-admin", f"GET /admin/offsets?topic={p}.orders")
        for group in ["billing", "billing", "sticky&distribution=sticky"]:
            self.check("http", f"GET {events}?group={group}&max=1&wait=20")
        self.check("http", f"POST {events}", event(2, partitionkey="k", rush=True))

    def pull(self, queue):
        reply = self.bunqueue("PULL", queue=queue, owner="worker", lockTtl=3_600_000)
        return {"id": reply["job"]["id"], "token": reply["token"]}

    def jobs(self, p):
        queue = f"{p}.jobs"

        def push(name, **options):
            self.bunqueue("PUSH", queue=queue, name=name, data={"for": name}, jobId=f"{p}-{name}", **options)
            self.check("bunqueue", "GetJob", {"id": f"{p}-{name}"})

        push("completed")
        self.bunqueue("ACK", **self.pull(queue), result={"sent": True})
        push("dead", maxAttempts=1)
        self.bunqueue("FAIL", **self.pull(queue), error="boom", stack=["at send"])
        push("retrying", maxAttempts=4, backoff=3_600_000)
        self.bunqueue("FAIL", **self.pull(queue), error="try again")
        push("active")
        lock = self.pull(queue)
        self.bunqueue("Progress", id=lock["id"], progress=40, message="almost")
        self.bunqueue("AddLog", id=lock["id"], message="slow reply", level="warn")
        push("waiting", uniqueKey="unique", tags=["mail"], ttl=DAY_MS, timeout=60_000, removeOnFail=True)
        push("prioritized", priority=5, lifo=True)
        push("delayed", delay=DAY_MS)
        repeating = self.bunqueue("PUSH", queue=queue, name="repeating", data=1, repeat={"every": DAY_MS, "limit": 3})
        for command, fields in [
            ("GetJob", {"id": repeating["id"]}),
            ("GetJobCounts", {"queue": queue}),
            ("GetResult", {"id": f"{p}-completed"}),
            ("Dlq", {"queue": queue}),
            ("GetProgress", {"id": lock["id"]}),
            ("GetLogs", {"id": lock["id"]}),
            ("GetDeduplicationJobId", {"queue": queue, "deduplicationId": "unique"}),
            ("Metrics", {"queue": queue, "type": "completed", "start": 0, "end": -1}),
            ("ACK", {**lock, "result": "finished after the upgrade"}),
            ("GetResult", {"id": lock["id"]}),
        ]:
            self.check("bunqueue", command, fields)

    def flows(self, p):
        queue, parent = f"{p}.flow", f"{p}-parent"
        children = [f"{p}-child-{number}" for number in range(3)]
        child = {"name": "child", "data": {"__parentId": parent, "__parentQueue": queue}, "parentId": parent,
                 "maxAttempts": 1, "ignoreDependencyOnFailure": True}
        root = {"name": "parent", "data": {"__childrenIds": children}, "dependsOn": children, "childrenIds": children}
        jobs = [{"id": each, "queue": queue, "input": child} for each in children]
        self.bunqueue("PUSHF", jobs=[*jobs, {"id": parent, "queue": queue, "input": root}])
        self.bunqueue("ACK", **self.pull(queue), result=42)
        self.bunqueue("FAIL", **self.pull(queue), error="ignored")
        for command in ["GetJob", "GetChildrenValues", "GetIgnoredChildrenFailures"]:
            self.check("bunqueue", command, {"id": parent})
        self.check("bunqueue", "ACK", self.pull(queue))
        self.check("bunqueue", "GetState", {"id": parent})

    def job_settings(self, p):
        queue = {"queue": f"{p}.tuned"}
        group = {**queue, "groupId": "gold"}
        self.bunqueue("RateLimit", **queue, limit=7, duration=60_000)
        for write, target, fields, read in [
            ("PUSH", group, {"name": "grouped", "data": 1}, "GetGroupJobsCount"),
            ("SetConcurrency", queue, {"limit": 3}, "GetQueueLimits"),
            ("SetStallConfig", queue, {"config": {"stallInterval": 45_000, "maxStalls": 2}}, "GetStallConfig"),
            ("SetDlqConfig", queue, {"config": {"autoRetry": True, "maxAge": None, "maxEntries": 50}}, "GetDlqConfig"),
            ("Pause", queue, {}, "IsPaused"),
            ("SetGroupConcurrency", group, {"concurrency": 2}, "GetGroupConcurrency"),
            ("SetGroupRateLimit", group, {"max": 4, "duration": 60_000}, "GetGroupRateLimit"),
            ("PauseGroup", group, {}, "IsGroupPaused"),
        ]:
            self.bunqueue(write, **target, **fields)
            self.check("bunqueue", read, target)
        for name, timing in [
            ("pattern", {"schedule": "30 9 15 * MON", "timezone": "Europe/Berlin", "maxLimit": 9}),
            ("interval", {"repeatEvery": DAY_MS, "immediately": True, "priority": 2}),
            ("deleted", {"repeatEvery": DAY_MS}),
        ]:
            self.bunqueue("Cron", name=f"{p}-{name}", queue=f"{p}.scheduled", data={"by": name}, **timing)
        self.bunqueue("CronDelete", name=f"{p}-deleted")
        wait_until("the scheduled job", lambda: self.bunqueue("Count", queue=f"{p}.scheduled")["count"])
        self.check("bunqueue", "CronList")

    def webhooks(self, p):
        self.bunqueue("AddWebhook", url=self.url, events=["job.failed"], queue=f"{p}.unused", secret="key")
        self.check("bunqueue", "ListWebhooks")
        for state in ["active", "paused"]:
            subscription = self.call("http", "POST /v1/subscriptions", {
                "config": {"topic": f"{p}.{state}"}, "sink": self.url, "handshake": False, "secret": WEBHOOK_SECRET,
                "filters": [{"exact": {"type": "order"}}], "protocolsettings": {"headers": {"x-tenant": p}},
                "sinkcredential": {"credentialtype": "ACCESSTOKEN", "accesstoken": "stored"},
                "retry": {"maxAttempts": 3}, "deadLetterTopic": f"{p}.undelivered", "maxInflight": 1,
            })
            self.check("http", f"GET /v1/subscriptions/{subscription['id']}")
        self.call("http", f"POST /v1/subscriptions/{subscription['id']}/pause")
        wait_until("the pause", lambda: not self.call("http", f"GET /v1/topics/{p}.paused/presence")["members"])
        self.call("http", f"POST /v1/topics/{p}.paused/events", event(1))

    def eventmesh(self, p):
        for mode in ["LOAD_BALANCE", "BROADCAST"]:
            subscription = {"clientId": f"{p}-{mode}", "topic": f"{p}.{mode}", "mode": mode}
            self.call("eventmesh-http", "POST /events/subscribe", subscription)
            self.call("eventmesh-http", f"POST /events/publish?topic={p}.{mode}", event(1))
            self.check("eventmesh-admin", f"GET /admin/subscriptions?topic={p}.{mode}")
            self.check("eventmesh-http", f"GET /events/poll?clientId={p}-{mode}&max=1&timeoutMs=20000")
        hook = {"url": self.url, "consumerGroup": "hooks", "topics": [f"{p}.pushed"], "secret": "key"}
        self.call("eventmesh-http", "POST /eventmesh/subscribe", hook)
        self.check("eventmesh-admin", f"GET /admin/clients?topic={p}.pushed")
        lite = f"topic={p}.parent&lite=child"
        self.call("eventmesh-http", f"POST /events/lite/create?{lite}")
        for number in range(2):
            self.call("eventmesh-http", f"POST /events/lite/publish?{lite}", event(number))
        self.call("eventmesh-http", f"GET /events/lite/poll?{lite}&max=1")
        self.check("eventmesh-http", f"GET /events/lite/poll?{lite}&max=1&timeoutMs=20000")

    def a2a(self, p):
        for name, query, extra in [("hook", f"?hook={self.url}", {}), ("url", "", {"url": self.url}),
                                   ("queue", "?via=queue", {})]:
            card = {"name": name, "description": "stored", **extra}
            self.call("http", f"PUT /a2a/agents/{p}-{name}/card{query}", card)
            self.check("http", f"GET /a2a/agents/{p}-{name}/card")
        agent, requests = f"/a2a/agents/{p}-queue", f"a2a/agents/{p}-queue/requests"
        self.call("http", f"PUT {agent}/extended-card", {"name": "queue", "description": "extended"})
        self.check("http", f"GET {agent}/extendedAgentCard")
        for state in ["TASK_STATE_COMPLETED", "TASK_STATE_INPUT_REQUIRED", None]:
            task_id = self.call("http", "POST /a2a/tasks", {"targetAgent": f"{p}-queue", "message": "hello"})["taskId"]
            task = f"{agent}/tasks/{task_id}"
            if state:
                self.reply_as_agent(requests, task, state)
            self.check("http", f"GET {task}")
        self.call("http", f"POST {task}/pushNotificationConfigs", {"id": "push", "url": self.url, "token": "stored"})
        self.check("http", f"GET {task}/pushNotificationConfigs")
        self.check("messagex", "GET", {"queueName": requests})

    def reply_as_agent(self, requests, task, state):
        request = wait_until("the request", lambda: self.messagex("GET", queueName=requests, autoAck=True)["message"])
        result = {"id": request["headers"]["a2ataskid"], "contextId": request["headers"]["a2acontextid"],
                  "status": {"state": state}, "artifacts": [{"artifactId": "a", "parts": [{"text": "result"}]}]}
        properties = request["properties"]
        self.publish(properties["replyTo"], {"task": result}, properties={"correlationId": properties["correlationId"]})
        wait_until(state, lambda: self.call("http", f"GET {task}")["status"]["state"] == state)
