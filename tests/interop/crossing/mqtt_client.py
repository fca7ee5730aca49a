"""The MQTT 5.0 client of the matrices: paho-mqtt, over the WebSocket of the http listener."""

import os
import queue
import uuid
from collections.abc import Callable
from typing import Any

from common import TIMEOUT, Client, Message
from paho.mqtt import client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties


def connect() -> Any:
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5, transport="websockets")
    host, port = os.environ["FRAMEGATE_HTTP"].split(":")
    client.connect(host, int(port))
    client.loop_start()
    return client


def listen(topic: str, handler: Callable[[Any, Any], object]) -> Any:
    """Returns a client once it has subscribed. The handler gets the client and each message."""
    client, granted = connect(), queue.Queue[Any]()
    client.on_message = lambda client, _, packet: handler(client, packet)
    client.on_subscribe = lambda _client, _data, _id, codes, _properties: granted.put(codes)
    client.subscribe(topic.replace(".", "/"), qos=1)
    assert granted.get(timeout=TIMEOUT) == [1]
    return client


def send(client: Any, topic: str, message: Message, **fields: object) -> Any:
    properties = Properties(PacketTypes.PUBLISH)
    pairs = [pair for pair in message.attributes.items() if pair[0] != "datacontenttype"]
    for name, value in {"ContentType": message.content_type, "UserProperty": pairs, **fields}.items():
        setattr(properties, name, value)
    return client.publish(topic, message.body, qos=1, properties=properties)


def decode(packet: Any) -> Message:
    metadata = dict(getattr(packet.properties, "UserProperty", []))
    content_type = getattr(packet.properties, "ContentType", None)
    return Message.from_body(packet.payload, content_type, metadata, packet.topic.replace("/", "."))


class Mqtt(Client):
    def __init__(self) -> None:
        super().__init__()
        self.client = connect()

    def publish(self, topic: str, message: Message) -> None:
        send(self.client, topic.replace(".", "/"), message).wait_for_publish(TIMEOUT)

    def subscribe(self, topic: str) -> None:
        listen(topic, lambda _, packet: self.inbox.put(decode(packet)))

    def request(self, topic: str, message: Message) -> object:
        inbox, replies = f"replies/{uuid.uuid4()}", queue.Queue[Any]()
        client = listen(inbox, lambda _, packet: replies.put(packet))
        send(client, topic.replace(".", "/"), message, ResponseTopic=inbox, CorrelationData=b"call-1")
        reply = replies.get(timeout=TIMEOUT)
        client.disconnect()
        assert reply.properties.CorrelationData == b"call-1", reply.properties
        return decode(reply).data

    def serve(self, topic: str) -> None:
        def respond(client: Any, packet: Any) -> None:
            request, reply = packet.properties, Message.new({"echo": decode(packet).data})
            send(client, request.ResponseTopic, reply, CorrelationData=request.CorrelationData)

        listen(topic, respond)
