// The clients of one check in Node.js, and what they report.
import assert from "node:assert/strict";
import { nodeOptions } from "./apps.mjs";
import { check, eventually } from "./harness.mjs";
import { Network } from "./network.mjs";
import { ADMIN } from "./server.mjs";

let sessions = 0;

/** Waits until `read` returns `expected`. */
export const until = (read, expected) => eventually(async () => assert.deepEqual(await read(), expected));

/** Returns a promise with a method that resolves it. */
export function gate() {
  let open;
  return Object.assign(new Promise((resolve) => (open = resolve)), { open });
}

class Session {
  /** A prefix for names that no other check uses. */
  id = `s${++sessions}`;
  /** The errors of all clients. A check removes those that it expects. */
  errors = [];
  clients = [];

  constructor({ Client, server, admin }, transport, network) {
    Object.assign(this, { Client, server, admin, transport, network });
  }

  /** Makes a client that connects through `network`, and records its states. */
  client(options) {
    const states = [];
    const client = new this.Client({
      url: this.network.url,
      token: ADMIN,
      backoff: { min: 20, max: 200 },
      onError: (error) => this.errors.push(error),
      onState: (state) => states.push(state),
      ...nodeOptions(this.transport),
      ...options,
    });
    this.clients.push(client);
    return Object.assign(client, { states });
  }

  /** Subscribes, and collects the events and their data. A loss appears as "lost". */
  async collect(client, topic, options) {
    const [events, data] = [[], []];
    const record = (event) => events.push(event) && data.push(event.data);
    const subscription = client.subscribe(topic, record, { onLoss: () => data.push("lost"), ...options });
    await subscription.ready;
    return { subscription, events, data, has: (expected) => until(() => data, expected) };
  }

  /** Publishes each value in turn. */
  async publish(target, ...values) {
    for (const value of values) await this.admin.publish(target, value);
  }

  async queue() {
    await this.server.admin("POST", "queues", { name: this.id });
    return { queue: this.id };
  }

  /** Runs `action` while the client cannot reach the server. */
  async offline(client, action) {
    this.network.isRefusing = true;
    this.network.reset();
    await until(() => client.state, "reconnecting");
    await action();
    this.network.isRefusing = false;
  }
}

/** Returns a function that runs a check with a new session. */
export const checker = (context, transport) => (name, run) =>
  check(`Node, ${transport}: ${name}`, async () => {
    const session = new Session(context, transport, await Network.open(context.server));
    try {
      await run(session);
      assert.deepEqual(session.errors, []);
    } finally {
      for (const client of session.clients) client.close();
    }
  });
