"""Bridges to a real Mosquitto: outages, and imported `connection` blocks beside Mosquitto's own."""

import json
import os
import re
import signal
from collections import Counter
from urllib.request import urlopen

import paho.mqtt.client as mqtt
from brokers import WAIT_SECONDS, until
from clients import Client, Login
from installation import Installation
from network import Network
from paho.mqtt.subscribeoptions import SubscribeOptions

OPEN = "listener 1883 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\n"
COUNT = 10_000


def connect(ports, name="", version=mqtt.MQTTv311):
    return Client(Login(name or f"client-{os.urandom(4).hex()}", version=version), ports, None)


def get(ports, path):
    with urlopen(f"http://127.0.0.1:{ports[8080]}/admin/v1/{path}") as response:
        return json.load(response)


def numbers(direction, log, pattern):
    return Counter(re.findall(rf"{pattern} site1 \(.*'t/{direction}/(\d+)'", log))


def check_nothing_is_lost_or_echoed_through_kills_and_an_outage():
    for version in ("5", "3.1.1"):
        carry_messages(version)


def carry_messages(version):
    remote_conf = OPEN + "persistence true\npersistence_location /var/lib/mosquitto/\npid_file /run/mosquitto/pid\n"
    with Installation({"mosquitto.conf": remote_conf + "log_type all\n"}) as cloud, Installation({}) as site:
        network = Network(cloud.ports[1883])
        url = f"mqtt://127.0.0.1:{network.port}?client_id=site1&keep_alive=2&version={version}"
        (site.home / "framegate.toml").write_text(f"""
            listeners.mqtt.addr = "127.0.0.1:1883"
            routes = [
                {{ name = "out", from = "topic:t.#", to = "topic:t.#", to_url = "{url}" }},
                {{ name = "in", from = "topic:t.#", to = "topic:t.#", from_url = "{url}" }},
            ]
            protocols.mqtt.queued_messages_max = 100_000
        """)
        log_file = cloud.home / "mosquitto-log"
        with cloud.mosquitto() as remote:
            with site.framegate() as ports:
                until("the subscription", lambda: get(ports, "routes/in")["state"] == "running")
                read_session(ports, lambda _: True)
                network.cut_after(0)
                connect(ports).publish([f"t/up/{number}" for number in range(COUNT)], "x")
                connect(remote).publish([f"t/down/{number}" for number in range(COUNT)], "x")
                until("the outage", lambda: get(ports, "routes/out")["state"] == "blocked")
                # Mosquitto does not write its queue to disk by itself.
                os.kill(int((cloud.home / "pid").read_text()), signal.SIGUSR1)
                until("the saved messages", (cloud.home / "mosquitto.db").exists)

                # The network fails with messages in transit, and the bridge notices that by itself.
                interrupt(network)
                until("the outage", lambda: get(ports, "routes/out")["state"] == "blocked")
                # Then framegate is killed with messages in transit.
                interrupt(network)
            with site.framegate() as ports:
                interrupt(network)
                assert get(ports, "routes/out")["pending"] > 0
        # Then Mosquitto is killed too, and forgets what it has sent since it saved.
        first_log = log_file.read_text()
        with site.framegate() as ports, cloud.mosquitto():
            network.restore()
            arrived = read_session(ports, lambda topics: len(topics) == 2 * COUNT)
            until("the backlog", lambda: get(ports, "routes/out")["pending"] == 0)
            arrived += read_session(ports, lambda _: True)
            log = first_log + log_file.read_text()

    assert len(numbers("up", log, "Received PUBLISH from")) == COUNT
    assert not numbers("down", log, "Received PUBLISH from") and not numbers("up", log, "Sending PUBLISH to")
    assert {count for topic, count in arrived.items() if "/up/" in topic} == {1}


def interrupt(network):
    network.cut_after(60_000)
    assert network.is_cut.wait(WAIT_SECONDS)


def read_session(ports, is_complete):
    """Counts the topics that have reached a stored session of the site."""
    topics, replies = Counter(), []
    reader = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "reader", clean_session=False)
    reader.on_message = lambda _c, _d, message: topics.update([message.topic])
    reader.on_subscribe = lambda *_: replies.append(True)
    reader.connect("127.0.0.1", ports[1883])
    reader.subscribe("t/#", 1)
    reader.loop_start()
    until("the messages", lambda: replies and is_complete(topics))
    reader.disconnect()
    reader.loop_stop()
    return topics


BLOCK = """
    connection up
    address 127.0.0.1:{port}
    remote_clientid site1
    {options}
    topic tele/# out 1 "" site1/
    topic N/# in 0
    topic +/state both 1 lamps/ site1/lamps/
    topic "" in 1 clock global/time
"""
LOCAL_TOPICS = ["tele/plug/power", "tele", "N/local", "lamps/hall/state", "lamps/hall/other", "private/a"]
REMOTE_TOPICS = ["N/pump/flow", "site1/tele/x", "site1/lamps/yard/state", "global/time", "global/other"]


def check_an_imported_bridge_behaves_like_mosquittos():
    for options in ("", "bridge_protocol_version mqttv50\ncleansession true", "try_private false\nnotifications false"):
        expected, actual = (observe(broker, options) for broker in ("mosquitto", "framegate"))
        assert len(expected[0]) > 2 * len(LOCAL_TOPICS) and len(expected[1]) > 2 * len(REMOTE_TOPICS), expected
        assert actual == expected, (options, [(a - e, e - a) for a, e in zip(actual, expected, strict=True)])


def observe(broker, options):
    """Returns the topic, payload, QoS and retain flag of the messages at the site and at the remote broker."""
    with Installation({"mosquitto.conf": OPEN}) as cloud, cloud.mosquitto() as remote:
        connect(remote).publish(["N/earlier", "global/time"], "retained", retain=True)
        block = BLOCK.format(port=remote[1883], options=options)
        with Installation({"mosquitto.conf": OPEN + block}) as site, getattr(site, broker)() as ports:
            wait_for_bridge(ports)
            watchers = [watch(ports), watch(remote)]
            for index, topics in enumerate((LOCAL_TOPICS, REMOTE_TOPICS)):
                client = connect((ports, remote)[index])
                for topic in topics:
                    client.paho.publish(topic, "QoS 0")
                client.publish(topics, "retained", retain=True)
            # Each end marker follows the other messages of its route, and their echoes.
            for _ in range(2):
                marker = os.urandom(4).hex()
                for sender, topic, (watcher, _) in (
                    (ports, "lamps/end/state", watchers[1]),
                    (ports, "tele/end", watchers[1]),
                    (remote, "global/time", watchers[0]),
                ):
                    connect(sender).publish([topic], marker + topic)
                    watcher.wait(lambda w=watcher, end=marker + topic: any(body == end for _, body in w.messages))
            return [Counter(seen) for _, seen in watchers]


def wait_for_bridge(ports):
    client = connect(ports)
    client.subscribe("#")
    client.wait(lambda: len(client.messages) == 2)


def watch(ports):
    client, seen = connect(ports, version=mqtt.MQTTv5), []

    def on_message(_client, _data, message):
        body = message.payload.decode()
        client.messages.append((message.topic, body))
        if body in ("QoS 0", "retained", "0", "1"):
            seen.append((message.topic, body, message.qos, bool(message.retain)))

    client.paho.on_message = on_message
    options = SubscribeOptions(qos=1, retainAsPublished=True)
    client.subscribe([("#", options), ("$SYS/broker/connection/#", options)])
    return client, seen
