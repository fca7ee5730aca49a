"""Checks the npm package's launcher. tests/install runs it, with the installed command in FRAMEGATE_BIN.

Most tests use a shell in place of the binary.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import unittest
from pathlib import Path

LAUNCHER = Path(__file__).parent / "../../deploy/packaging/launcher.cjs"
PACKAGE = subprocess.check_output(["node", "-p", "`framegate-${process.platform}-${process.arch}`"], text=True).strip()

LISTENERS = ["http", "messagex", "amqp", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"]


def kill_group(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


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


class InstalledLauncher(unittest.TestCase):
    def start_server(self, data):
        command = [os.environ["FRAMEGATE_BIN"], "--data-dir", data, *(f"--listen={n}=127.0.0.1:0" for n in LISTENERS)]
        pipes = {"stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        launcher = subprocess.Popen(command, text=True, start_new_session=True, **pipes)
        self.enterContext(launcher)
        self.addCleanup(kill_group, launcher)
        deadline = threading.Timer(120, kill_group, [launcher])
        deadline.start()
        self.addCleanup(deadline.cancel)
        self.wait_for_log(launcher, r"\bready$")
        return launcher

    def wait_for_log(self, launcher, pattern):
        log = ""
        for line in launcher.stderr:
            if re.search(pattern, line):
                return
            log += line
        self.fail(f"the server exited before it logged {pattern}:\n{log}")

    def test_sigkill_stops_the_server_and_frees_its_data_directory(self):
        data = self.enterContext(tempfile.TemporaryDirectory())
        launcher = self.start_server(data)
        # A reload signals the whole group, as a terminal does, and must not end the launcher's watchdog.
        os.killpg(launcher.pid, signal.SIGHUP)
        self.wait_for_log(launcher, "reloaded")
        launcher.kill()
        # The server holds the pipe open until it exits.
        launcher.communicate(timeout=30)
        self.start_server(data)


unittest.main()
