"""Checks that a broker admits exactly the logins and topics that a configuration lists."""

import base64
from http.client import HTTPConnection

from clients import Client
from configurations import ALL, HOME
from installation import Installation


def check(configuration, broker):
    def topics(text):
        return [topic.replace("_", " ") for topic in (configuration.topics if text is ALL else text).split()]

    with Installation(configuration.files, configuration.users) as site, getattr(site, broker)() as ports:
        for login in configuration.refused:
            assert not Client(login, ports, site.home).is_accepted, login
        clients = [(Client(login, ports, site.home), login, read) for login, _, read in configuration.admitted]
        first = clients[0][0]
        first.publish(topics(ALL), "retained", retain=True)
        for client, login, _ in clients:
            assert client.is_accepted, login
            # Most clients may read only a part of what these filters match.
            client.subscribe("#")
            client.subscribe("$app/#")
        for client, login, _ in clients:
            client.publish(topics(ALL), login.id)
        end = (topics(ALL)[0], "end")
        first.publish([end[0]], end[1])

        written = [(topic, login.id) for login, write, _ in configuration.admitted for topic in topics(write)]
        written += [end, *((topic, "retained") for topic in topics(ALL))]
        for client, login, read in clients:
            client.wait(lambda client=client: end in client.messages)
            expected = [message for message in written if message[0] in topics(read)]
            assert sorted(client.messages) == sorted(expected), (login, set(client.messages) ^ set(expected))


def check_http_grants_no_more():
    with Installation(HOME.files, HOME.users) as site, site.framegate() as ports:
        for user, method, path, status in [
            ("door", "POST", "/v1/topics/tele.door.temp/events", 202),
            ("door", "POST", "/v1/topics/tele.other.temp/events", 403),
            ("door", "GET", "/v1/sse?topic=tele.door.temp", 403),
            ("wall panel", "GET", "/v1/sse?topic=time", 200),
            ("wall panel", "GET", "/v1/sse?topic=tele.door.temp", 403),
            ("plug.1", "GET", "/v1/sse?topic=cmnd.door.on", 403),
            (None, "GET", "/v1/sse?topic=time", 401),
        ]:
            headers = {"Content-Type": "application/json"}
            if user:
                headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{user}-secret".encode()).decode()
            connection = HTTPConnection("127.0.0.1", ports[8080])
            connection.request(method, path, "1" if method == "POST" else None, headers)
            assert connection.getresponse().status == status, (user, path)
            connection.close()
