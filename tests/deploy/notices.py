"""Checks the notices file of the packages. tests/install runs it.

Usage: notices.py FILE
"""

import re
import subprocess
import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_, *PARTS = re.split(r"^={80}\n", Path(sys.argv.pop()).read_text("utf-8"), flags=re.MULTILINE)
TEXTS = {name: text for names, text in zip(PARTS[::2], PARTS[1::2], strict=True) for name in names.splitlines()}


def texts_of(component):
    return "".join(text for name, text in TEXTS.items() if name.startswith(f"{component} "))


class Notices(unittest.TestCase):
    def test_every_linked_crate_has_a_licence_text(self):
        command = ["cargo", "tree", "--locked", "-p=framegate", "--features=full", "--edges=normal", "--prefix=none"]
        tree = subprocess.check_output(command, cwd=ROOT, text=True)
        crates = set(re.findall(r"^(?!framegate)(\S+) v(\S+)", tree, re.MULTILINE))
        self.assertIn("tokio", dict(crates))
        for name, version in crates:
            self.assertRegex(texts_of(f"{name} {version}"), "(?i)permission|redistribution|warrant", name)

    def test_names_the_copyright_holders_of_rust_c_and_javascript_code(self):
        for component, holder in [
            ("tokio", "Tokio Contributors"),
            ("jsonschema-regex", "Dmitry Dygalo"),
            ("aws-lc-sys", "the fiat-crypto authors"),
            ("libmimalloc-sys", "Microsoft Corporation"),
            ("libz-sys", "Jean-loup Gailly"),
            ("rdkafka-sys", "Magnus Edenhill"),
            ("rdkafka-sys", "Yann Collet"),
            ("zstd-sys", "Meta Platforms"),
            ("eventsource-parser", "Espen Hovlandsdal"),
            ("marked", "Christopher Jeffrey"),
            ("minisearch", "Luca Ongaro"),
            ("preact", "Jason Miller"),
            ("stemmer", "Titus Wormer"),
            ("uplot", "Leon Sorokin"),
        ]:
            self.assertIn(holder, texts_of(component), component)

    def test_includes_openssl_which_a_build_dependency_bundles(self):
        self.assertTrue(any(name.endswith(": openssl/LICENSE.txt") for name in TEXTS))

    def test_omits_the_licences_of_unused_code(self):
        self.assertEqual([name for name, text in TEXTS.items() if "GNU GENERAL PUBLIC LICENSE" in text], [])

    def test_the_dockerfile_generates_the_file_and_copies_it_to_the_image(self):
        build, image = (ROOT / "deploy/Dockerfile").read_text().split("\nFROM ")[1:]
        self.assertIn("RUN python3 deploy/packaging/build_notices.py THIRD-PARTY-NOTICES.txt\n", build)
        self.assertIn("COPY --from=build /src/THIRD-PARTY-NOTICES.txt /usr/share/doc/framegate/\n", image)


unittest.main()
