"""Records data directories on which 0.1.0 exits with code 70 after every start.

Usage: crash_loops.py BINARY OUTPUT_DIR

Log lines and ids are padded with NUL characters, which the fixture encoding leaves out.
"""

import sys
import tempfile
from pathlib import Path

from data import pack
from server import Server

FLOW_DEPTH = 500


def push_jobs_with_logs(server):
    for number in range(100):
        server.call("bunqueue", "PUSH", {"queue": "q", "jobId": str(number), "data": number})
        server.call("bunqueue", "AddLog", {"id": str(number), "message": str(number).ljust(1_800_000, "\0")})


def push_deep_flow(server):
    ids = [str(number).ljust(1000, "\0") for number in range(FLOW_DEPTH)]
    inputs = [{"data": {}, "maxAttempts": 1} for _ in ids]
    for number in range(FLOW_DEPTH - 1):
        child, parent = inputs[number], inputs[number + 1]
        child |= {"parentId": ids[number + 1], "failParentOnFailure": True}
        child["data"] |= {"__parentId": ids[number + 1], "__parentQueue": "q"}
        parent |= {"dependsOn": [ids[number]], "childrenIds": [ids[number]]}
        parent["data"]["__childrenIds"] = [ids[number]]
    jobs = [{"id": job_id, "queue": "q", "input": fields} for job_id, fields in zip(ids, inputs, strict=True)]
    server.call("bunqueue", "PUSHF", {"jobs": jobs})


def record(binary, config, target, push_jobs):
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        with Server(binary, config, home) as server:
            push_jobs(server)
            server.call("bunqueue", "PULLB", {"queue": "q", "count": 100, "owner": "w", "lockTtl": 1500})
            assert server.process.wait(60) == 70
        restarted = Server(binary, config, home).process
        try:
            assert restarted.wait(60) == 70
        finally:
            restarted.kill()
        target.mkdir()  # Fails if it exists: a release's fixture is never rewritten.
        for path in (home / "data").iterdir():
            (target / f"{path.name}.sparse").write_bytes(pack(path.read_bytes()))


def main(binary, output):
    for name, push_jobs in [("flow", push_deep_flow), ("logs", push_jobs_with_logs)]:
        record(binary, output / "server.toml", output / f"crash-loop-{name}", push_jobs)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
