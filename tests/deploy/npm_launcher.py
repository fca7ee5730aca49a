"""Checks the npm package's launcher, with a shell in place of the binary. tests/install runs it."""

import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from pathlib import Path

LAUNCHER = Path(__file__).parent / "../../deploy/packaging/launcher.cjs"
PACKAGE = subprocess.check_output(["node", "-p", "`framegate-${process.platform}-${process.arch}`"], text=True).strip()


def shell_status(process):
    code = process.wait(30)
    return 128 - code if code < 0 else code


class Launcher(unittest.TestCase):
    def setUp(self):
        home = self.enterContext(tempfile.TemporaryDirectory())
        self.launcher = shutil.copy(LAUNCHER, home)
        self.binary = Path(home, "node_modules", PACKAGE, "bin/framegate")
        self.binary.parent.mkdir(parents=True)
        self.binary.symlink_to(shutil.which("sh"))

    def launch(self, script):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        return self.enterContext(subprocess.Popen(["node", self.launcher, "-c", script], text=True, **pipes))

    def test_passes_on_the_standard_streams(self):
        self.assertEqual(self.launch("cat; echo error >&2").communicate("input", 30), ("input", "error\n"))

    def test_passes_on_the_exit_code(self):
        for script, code in [("exit 0", 0), ("exit 70", 70), ("kill -KILL $$", 137)]:
            self.assertEqual(shell_status(self.launch(script)), code)

    def test_passes_on_signals(self):
        for number in [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM]:
            launcher = self.launch("ulimit -c 0; echo $$; exec cat")
            server = int(launcher.stdout.readline())
            launcher.send_signal(number)
            self.assertEqual(shell_status(launcher), 128 + number)
            self.assertRaises(ProcessLookupError, os.kill, server, 0)

    def test_names_the_missing_package(self):
        self.binary.unlink()
        launcher = self.launch("")
        self.assertIn(f"{PACKAGE} is not installed", launcher.communicate(timeout=30)[1])
        self.assertEqual(launcher.returncode, 1)


unittest.main()
