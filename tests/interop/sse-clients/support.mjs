// A server that keeps its URL across restarts, and other helpers of this suite.
import assert from "node:assert/strict";
import channels from "node:diagnostics_channel";
import { once } from "node:events";
import http from "node:http";
import { eventually } from "./harness.mjs";
import { Network } from "./network.mjs";
import { Server } from "./server.mjs";

/** Starts a server behind a relay, whose `url` the clients use. */
export async function startServer(home, configuration) {
  const server = new Server(home, configuration);
  let child;
  // `Server` can only kill its process, and SIGTERM needs a handle on it.
  function start() {
    const remember = (message) => (child = message.process);
    channels.subscribe("child_process", remember);
    const started = server.start();
    channels.unsubscribe("child_process", remember);
    return started;
  }
  async function stop(signal) {
    server.port = undefined;
    child.kill(signal);
    assert.deepEqual(await once(child, "exit"), signal === "SIGTERM" ? [0, null] : [null, signal]);
  }
  await start();
  return { server, network: await Network.open(server), start, stop };
}

/** Starts a web server, and returns its URL. */
export async function serve(handle) {
  const listener = http.createServer(handle);
  await once(listener.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${listener.address().port}`;
}

export const until = (read, expected) => eventually(async () => assert.deepEqual(await read(), expected));

/** Returns the growing list of what a page logs with `console.log`. */
export function logOf(page) {
  const lines = [];
  page.on("console", (message) => message.type() === "log" && lines.push(message.text()));
  return lines;
}
