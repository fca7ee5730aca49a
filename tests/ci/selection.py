"""Tests .ci/select with the real .ci/suites, in a temporary repository."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ROWS = [line.split() for line in (ROOT / ".ci/suites").read_text().splitlines() if line and line[0] != "#"]
SUITES = {row[0] for row in ROWS}
ALWAYS = {"amqp-python", "crossing", "js-client", "mqtt", "raw-clients", "socket", "sse-ws-npm"}


class Selection(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        self.git("init")
        self.commit("adaptors/a2a/src/lib.rs")
        self.advance_base()

    def git(self, *arguments):
        settings = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgSign=false"]
        return subprocess.run(["git", *settings, *arguments], cwd=self.root, check=True, capture_output=True).stdout

    def advance_base(self):
        (self.root / ".ci/base").write_bytes(self.git("rev-parse", "HEAD"))

    def change(self, path):
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("a") as text:
            text.write("changed\n")

    def commit(self, path):
        self.change(path)
        self.git("add", ".")
        self.git("commit", "-m", path)

    def selected(self, *arguments, decision="run"):
        output = subprocess.check_output([self.root / ".ci/select", *arguments], text=True)
        rows = [line.split(" ", 3) for line in output.splitlines()]
        self.assertEqual({name for _, name, _, reason in rows if reason}, SUITES, "each suite has a reason")
        return {name for found, name, _, _ in rows if found == decision}

    def test_a_change_selects_the_suites_of_its_area(self):
        for path, suites in [
            ("adaptors/stomp/src/lib.rs", {"stomp"}),
            ("adaptors/eventmesh/src/lib.rs", {"eventmesh-java", "eventmesh-python"}),
            ("storage/kafka/src/lib.rs", {"engines", "kafka"}),
            ("tests/interop/amqp-go/check", {"amqp-go"}),
            ("gateway/broker/src/lib.rs", set()),
        ]:
            with self.subTest(path):
                self.advance_base()
                self.commit(path)
                self.assertEqual(self.selected(), ALWAYS | suites)

    def test_a_change_of_most_areas_defers_the_engines_to_the_next_run(self):
        engines = {"engines", "kafka", "rocketmq"}
        self.commit("gateway/bridge/src/lib.rs")
        self.assertEqual(self.selected(), ALWAYS | engines)
        for name in SUITES:
            self.change(f"tests/interop/{name}/file")
        self.assertEqual(self.selected(decision="defer"), engines)
        self.assertEqual(self.selected("--all"), SUITES)
        self.commit("LICENSE")
        (self.root / ".ci/base").write_bytes(self.git("rev-parse", "HEAD") + b"engines\nkafka\nrocketmq\n")
        self.assertEqual(self.selected(), ALWAYS | engines)

    def test_a_slow_machine_defers_the_suites_that_a_change_selects(self):
        self.commit("adaptors/stomp/src/lib.rs")
        self.commit("tests/external/main.rs")
        self.assertEqual(self.selected("--slow"), ALWAYS)
        self.assertEqual(self.selected("--slow", decision="defer"), {"external", "stomp"})

    def test_uncommitted_and_moved_files_count(self):
        self.change("adaptors/stomp/src/new.rs")
        self.git("mv", "adaptors/a2a/src/lib.rs", "moved.rs")
        self.assertEqual(self.selected(), ALWAYS | {"a2a", "stomp"})

    def test_a_missing_base_commit_selects_every_suite(self):
        base = self.root / ".ci/base"
        for text in ["0123456789" * 4, ""]:
            base.write_text(text)
            self.assertEqual(self.selected(), SUITES - {"release"})
        base.unlink()
        self.assertEqual(self.selected(), SUITES - {"release"})

    def test_only_all_selects_the_release_build(self):
        self.assertEqual(self.selected("--all"), SUITES)

    def test_a_suite_that_the_machine_does_not_support_is_omitted_with_the_reason(self):
        script = self.root / "tests/interop/partitions/supported"
        script.parent.mkdir(parents=True)
        script.touch(0o755)
        for status, expected in [(0, "run partitions 5 --all"), (1, "omit partitions 5 needs root")]:
            script.write_text(f"#!/bin/sh\necho needs root\nexit {status}\n")
            output = subprocess.check_output([self.root / ".ci/select", "--all"], text=True)
            self.assertIn(expected, output.splitlines())

    def test_four_groups_of_commits_rotate_through_every_suite(self):
        due = {}
        while len(due) < 4:
            self.commit("LICENSE")
            group = int(self.git("rev-parse", "HEAD"), 16) % 4
            if group not in due:
                due[group] = self.selected(decision="rotation")
        rotated = [name for names in due.values() for name in names]
        self.assertCountEqual(rotated, SUITES - ALWAYS - {"release"})

    def test_the_table_lists_every_client_suite_and_only_paths_that_exist(self):
        folders = {check.parent.name for check in ROOT.glob("tests/interop/*/check")}
        self.assertEqual(folders, {row[0] for row in ROWS[5:]})
        paths = {path for row in ROWS for path in row[2:]} - {"always", "release"}
        self.assertEqual([path for path in paths if not any(ROOT.glob(path.rstrip("/") + "*"))], [])


if __name__ == "__main__":
    unittest.main()
