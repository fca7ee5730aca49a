"""Writes the licence notices of the third-party code in the binary. deploy/package and the Dockerfile run it.

Usage: build_notices.py FILE
The file covers the feature `full` on every packaged platform, at the versions in Cargo.lock.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
TARGETS = [f"{cpu}-{system}" for cpu in ("x86_64", "aarch64") for system in ("unknown-linux-gnu", "apple-darwin")]
NOTICE_NAME = re.compile(r"(un)?licen[cs]e|copying|copyright|notice|authors", re.IGNORECASE)
# These parts of a crate are not compiled. Zstandard is used under its BSD licence, so its GPL text does not apply.
UNUSED_PATH = re.compile(r"(^|/)(\.github|contrib|debian|packaging|perl|tests?)/|^zstd/COPYING$")
RULE = "=" * 80

INTRODUCTION = """\
Third-party notices

The framegate binary is built from the following Rust crates, the C libraries that they bundle, and the JavaScript
libraries of the web console and the manual. Each text follows the list of components that it applies to.
"""

MIT = """\
Permission is hereby granted, free of charge, to any person obtaining a copy of this software and associated
documentation files (the "Software"), to deal in the Software without restriction, including without limitation the
rights to use, copy, modify, merge, publish, distribute, sublicense, and/or sell copies of the Software, and to permit
persons to whom the Software is furnished to do so, subject to the following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial portions of the
Software.

THE SOFTWARE IS PROVIDED "AS IS", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT NOT LIMITED TO THE
WARRANTIES OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN NO EVENT SHALL THE AUTHORS OR
COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY, WHETHER IN AN ACTION OF CONTRACT, TORT OR
OTHERWISE, ARISING FROM, OUT OF OR IN CONNECTION WITH THE SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.
"""


class Notice(NamedTuple):
    component: str
    text: str


class Crate(NamedTuple):
    name: str
    version: str
    license: str
    repository: str
    directory: Path


def cargo(*arguments: str) -> str:
    result = subprocess.run(["cargo", *arguments, "--locked"], cwd=ROOT, stdout=subprocess.PIPE, check=False)
    if result.returncode != 0:
        sys.exit(f"build_notices.py: cargo {arguments[0]} failed")
    return result.stdout.decode()


def third_party_crates() -> list[Crate]:
    # Only `cargo tree` resolves the features of one package. Build dependencies count, because one contains OpenSSL.
    selection = ["--package=framegate", "--features=full", "--edges=normal,build"]
    tree = cargo("tree", "--prefix=none", *selection, *(f"--target={target}" for target in TARGETS))
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    platforms = (f"--filter-platform={target}" for target in TARGETS)
    packages = json.loads(cargo("metadata", "--format-version=1", "--all-features", *platforms))["packages"]
    return [
        Crate(p["name"], p["version"], p["license"] or "", p["repository"] or "", Path(p["manifest_path"]).parent)
        for p in packages
        if p["source"] and (p["name"], f"v{p['version']}") in used
    ]


def notice_files(crate: Crate, pattern: str) -> dict[str, str]:
    """Returns the text of each licence file that matches the glob pattern, by its path in the crate."""
    files = {
        path.relative_to(crate.directory).as_posix(): path
        for path in sorted(crate.directory.glob(pattern))
        if NOTICE_NAME.match(path.name) and path.is_file()
    }
    return {name: path.read_text("utf-8", "replace") for name, path in files.items() if not UNUSED_PATH.search(name)}


def substitute_files(crate: Crate, crates: list[Crate]) -> dict[str, str]:
    """Returns the licence of a crate that was published without one: that of its repository, or the standard text."""
    for other in crates:
        is_sibling = crate.repository and (other.repository, other.license) == (crate.repository, crate.license)
        if is_sibling and (files := notice_files(other, "*")):
            return {f"{name} of {other.name}": text for name, text in files.items()}
    alternatives = re.split(" OR |/", crate.license)
    if "Apache-2.0" in alternatives:
        return {"standard text": (ROOT / "LICENSE").read_text("utf-8")}
    if "MIT" in alternatives:
        return {"standard text": f"Copyright (c) The authors of {crate.repository or crate.name}\n\n{MIT}"}
    sys.exit(f"build_notices.py: {crate.name} has no licence file; add the standard text of '{crate.license}'")


def rust_notices() -> Iterator[Notice]:
    yield Notice("The Rust standard library (MIT OR Apache-2.0)", f"Copyright (c) The Rust Project Developers\n\n{MIT}")
    crates = third_party_crates()
    for crate in crates:
        # Subdirectories have the licences of bundled code, which do not replace the crate's own.
        own = notice_files(crate, "*") or substitute_files(crate, crates)
        for name, text in (own | notice_files(crate, "*/**/*")).items():
            yield Notice(f"{crate.name} {crate.version} ({crate.license}): {name}", text)


def javascript_notices() -> Iterator[Notice]:
    # web/console/build copies each licence into the committed bundles, so packaging needs no node_modules.
    bundles = "".join((ROOT / "web/static" / name).read_text("utf-8") for name in ("app.js", "manual.js"))
    texts = dict(re.findall(r"/\*! This file includes (\S+)\.\n(.*?)\*/", bundles, re.DOTALL))
    for name, version in json.loads((ROOT / "web/console/package.json").read_bytes())["dependencies"].items():
        if name not in texts:
            sys.exit(f"build_notices.py: web/static has no licence of {name}; add it in web/console/build")
        yield Notice(f"{name} {version} (JavaScript)", texts[name])


def write_notices(file: Path) -> None:
    # Many crates have the same text, which is written once.
    components: dict[str, list[str]] = {}
    for notice in [*rust_notices(), *javascript_notices()]:
        components.setdefault(notice.text.strip("\n"), []).append(notice.component)
    sections = ["\n".join([RULE, *names, RULE, "", text, ""]) for text, names in components.items()]
    file.write_text("\n".join([INTRODUCTION, *sections]), "utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    write_notices(Path(sys.argv[1]))
