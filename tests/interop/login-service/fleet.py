"""5,000 devices connect at once, against a service that takes 50 ms. Prints how long they need."""

import asyncio
import re
import resource
import time

from brokers import WAIT_SECONDS, framegate

DEVICES = 5000
REQUESTS_MAX = 64
ACCEPTED = b"\x20\x02\x00\x00"


class Service:
    def __init__(self):
        self.requests = self.running = self.most_running = 0
        self.was_full = asyncio.Event()

    async def serve(self, reader, writer):
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                await reader.readexactly(int(re.search(rb"(?i)content-length: (\d+)", head)[1]))
                self.requests += 1
                self.running += 1
                self.most_running = max(self.most_running, self.running)
                # On a busy machine, the server would not reach its limit within the time of one answer.
                if self.running >= REQUESTS_MAX:
                    self.was_full.set()
                await self.was_full.wait()
                await asyncio.sleep(0.05)
                self.running -= 1
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        except (asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError):
            writer.close()


async def connect(port, number):
    fields = [b"MQTT", *[f"device{number}".encode()] * 3]
    name, *login = (len(field).to_bytes(2) + field for field in fields)
    body = name + b"\x04\xc2\x00\x00" + b"".join(login)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(bytes([0x10, len(body)]) + body)
    return await reader.readexactly(4), writer


async def run():
    service = Service()
    server = await asyncio.start_server(service.serve, "127.0.0.1", 0, backlog=1024)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    with framegate(f"auth.http = {{ url = '{url}', default_scopes = 'write:topic:devices.{{sub}}' }}") as ports:
        started = time.monotonic()
        logins = asyncio.gather(*(connect(ports["mqtt"], number) for number in range(DEVICES)))
        results = await asyncio.wait_for(logins, WAIT_SECONDS)
        print(f"{DEVICES} devices in {time.monotonic() - started:.1f} s, {service.most_running} requests at a time")
        assert {answer for answer, _ in results} == {ACCEPTED}
        assert (service.requests, service.most_running) == (DEVICES, REQUESTS_MAX), vars(service)
        for _, writer in results:
            writer.close()
    server.close()


def check():
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (12_000, hard))
    asyncio.run(run())
