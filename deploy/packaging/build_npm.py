"""Writes the npm package of one platform's binary, and the launcher package `framegate`. deploy/package runs it.

Usage: build_npm.py DIST VERSION NOTICES [OS-CPU BINARY]
Without a binary, it writes only the launcher, for the platform packages that are already in DIST.
"""

import io
import json
import sys
import tarfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
COMMAND = "bin/framegate"


def write_package(dist: Path, name: str, version: str, notices: str, command: Path, **fields: object) -> None:
    manifest = {
        "name": name,
        "version": version,
        "description": "A multi-protocol message broker that works with existing clients",
        "license": "Apache-2.0",
        **fields,
    }
    files = {
        "package.json": json.dumps(manifest, indent=2).encode(),
        "README.md": (HERE / "description.md").read_bytes(),
        "LICENSE": (HERE / "../../LICENSE").read_bytes(),
        "THIRD-PARTY-NOTICES.txt": Path(notices).read_bytes(),
        COMMAND: command.read_bytes(),
    }
    with tarfile.open(dist / f"{name}-{version}.tgz", "w:gz", compresslevel=6) as package:
        for path, content in files.items():
            entry = tarfile.TarInfo(f"package/{path}")
            entry.size = len(content)
            entry.mode = 0o755 if path == COMMAND else 0o644
            package.addfile(entry, io.BytesIO(content))


def write_platform(dist: Path, version: str, notices: str, platform: str, binary: str) -> None:
    os, cpu = platform.split("-")
    supported = {"os": [os], "cpu": [cpu]}
    if os == "linux":
        supported["libc"] = ["glibc"]
    # Yarn keeps other packages in zip files, from which a binary cannot run.
    write_package(dist, f"framegate-{platform}", version, notices, Path(binary), preferUnplugged=True, **supported)


def write_launcher(dist: Path, version: str, notices: str) -> None:
    # List only the platforms that were built. npm would fetch any other name from the registry, whoever owns it.
    suffix = f"-{version}.tgz"
    platforms = {path.name[: -len(suffix)]: version for path in sorted(dist.glob(f"framegate-*-*{suffix}"))}
    write_package(
        dist,
        "framegate",
        version,
        notices,
        HERE / "launcher.cjs",
        bin={"framegate": COMMAND},
        engines={"node": ">=20"},
        optionalDependencies=platforms,
    )


if __name__ == "__main__":
    if len(sys.argv) not in (4, 6):
        sys.exit(__doc__)
    if len(sys.argv) == 6:
        write_platform(Path(sys.argv[1]), *sys.argv[2:])
    write_launcher(Path(sys.argv[1]), sys.argv[2], sys.argv[3])
