#!/usr/bin/env node
// The command of the npm package. It runs this platform's binary, forwards signals to it, and exits as it does.
const { spawn } = require("node:child_process");
const { constants } = require("node:os");

/**
 * @param {string} message
 * @returns {never}
 */
function fail(message) {
  console.error(`framegate: ${message}`);
  process.exit(1);
}

/** @returns {string} */
function findBinary() {
  const name = `framegate-${process.platform}-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/framegate`);
  } catch {
    fail(`the package ${name} is not installed; install its .tgz file too, or build framegate from source`);
  }
}

/**
 * Kills the child if this process dies first, as it does on SIGKILL, which cannot be forwarded. A shell waits for the
 * end of a pipe that only this process holds open.
 * @param {import("node:child_process").ChildProcess} child
 */
function startWatchdog(child) {
  // The shell gets its own session, so that Ctrl-C does not end it.
  const watchdog = spawn("/bin/sh", ["-c", `read -r _; kill -KILL ${child.pid}`], {
    detached: true,
    stdio: ["pipe", "ignore", "ignore"],
  });
  // An image without a shell can still run the binary.
  watchdog.on("error", () => {});
  // The child's process id may be reused once it has exited.
  child.on("exit", () => watchdog.kill("SIGKILL"));
}

const binary = findBinary();
// From Node.js 22.15, the binary replaces this process. A child would get Ctrl-C twice, which cuts its shutdown short.
process.execve?.(binary, [binary, ...process.argv.slice(2)], process.env);

// Listen before the child starts, so that an early signal cannot leave it running alone.
for (const signal of ["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM"]) {
  process.on(signal, () => child.kill(signal));
}
const child = spawn(binary, process.argv.slice(2), { stdio: "inherit" });
child.on("error", (error) => fail(`cannot start ${binary}: ${error.message}`));
child.on("spawn", () => startWatchdog(child));
// Like a shell, report death by a signal as 128 plus the signal's number.
child.on("exit", (code, signal) => {
  process.exitCode = signal ? 128 + constants.signals[signal] : code;
});
