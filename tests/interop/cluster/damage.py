"""Damages the message blocks of a stopped NATS node."""

import os
import struct
from pathlib import Path

# A record of the NATS file store begins with its length, sequence, time and the length of its subject.
RECORD_HEADER = struct.Struct("<IQQH")
LENGTH_MASK = (1 << 31) - 1
# The damage is this many log records before the end, where a starting gateway is likely to read.
RECORDS_FROM_END = 4


def blocks(stream: Path) -> list[Path]:
    return sorted(stream.glob("msgs/*.blk"), key=lambda block: int(block.stem))


def recent_log_records(candidates: list[Path]) -> list[tuple[Path, int]]:
    """Returns the block and the offset of each of the last log records in some blocks."""
    records = []
    for block in candidates:
        data, offset = block.read_bytes(), 0
        while offset + RECORD_HEADER.size <= len(data):
            length, _, _, subject_length = RECORD_HEADER.unpack_from(data, offset)
            assert length & LENGTH_MASK >= RECORD_HEADER.size, f"{block} has an invalid record at offset {offset}"
            subject = offset + RECORD_HEADER.size
            if b".log." in data[subject : subject + subject_length]:
                records.append((block, offset))
            offset += length & LENGTH_MASK
    return records[-RECORDS_FROM_END:]


def truncate_block(stream: Path) -> None:
    """Leaves a hole by truncating a block before the last, unless a snapshot has just made those obsolete."""
    block, offset = (recent_log_records(blocks(stream)[:-1]) or recent_log_records(blocks(stream)))[0]
    os.truncate(block, offset + RECORD_HEADER.size // 2)


def flip_bit(stream: Path) -> None:
    """Changes the time in a record's header, which invalidates its checksum."""
    block, offset = recent_log_records(blocks(stream))[0]
    data = bytearray(block.read_bytes())
    data[offset + 12] ^= 1
    block.write_bytes(data)
