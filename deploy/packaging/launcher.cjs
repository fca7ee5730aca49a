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

const binary = findBinary();
// From Node.js 22.15, the binary replaces this process. A child would get Ctrl-C twice, which cuts its shutdown short.
process.execve?.(binary, [binary, ...process.argv.slice(2)], process.env);

// Listen before the child starts, so that an early signal cannot leave it running alone.
for (const signal of ["SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM"]) {
  process.on(signal, () => child.kill(signal));
}
const child = spawn(binary, process.argv.slice(2), { stdio: "inherit" });
child.on("error", (error) => fail(`cannot start ${binary}: ${error.message}`));
// Like a shell, report death by a signal as 128 plus the signal's number.
child.on("exit", (code, signal) => process.exit(signal ? 128 + constants.signals[signal] : code));
