"""The frame format of internal-frame/src/lib.rs, implemented independently of the gateway."""

import io
import struct
from dataclasses import dataclass

STREAM_REQ, STREAM_CHUNK, EVENT = 1, 2, 3
LAST_CHUNK = 1
MAGIC, VERSION = 0xEF, 1
HEADER = struct.Struct(">BBBBiHI")


@dataclass
class Frame:
    attributes: dict[str, str]
    data: bytes
    kind: int = EVENT
    flags: int = 0
    sequence: int = 0

    @classmethod
    def parse(cls, value: bytes) -> "Frame":
        stream = io.BytesIO(value)
        magic, version, kind, flags, sequence, count, data_length = HEADER.unpack(stream.read(HEADER.size))
        assert (magic, version) == (MAGIC, VERSION), f"not a frame: {value[:200]!r}"

        def text(length_bytes: int) -> str:
            return stream.read(int.from_bytes(stream.read(length_bytes))).decode()

        attributes = {text(2): text(4) for _ in range(count)}
        data = stream.read()
        assert len(attributes) == count and len(data) == data_length, f"malformed frame: {value[:200]!r}"
        return cls(attributes, data, kind, flags, sequence)

    def encode(self) -> bytes:
        counts = len(self.attributes), len(self.data)
        value = HEADER.pack(MAGIC, VERSION, self.kind, self.flags, self.sequence, *counts)
        for name, text in self.attributes.items():
            for field, length_bytes in [(name.encode(), 2), (text.encode(), 4)]:
                value += len(field).to_bytes(length_bytes) + field
        return value + self.data
