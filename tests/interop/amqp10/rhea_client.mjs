// Promise-based helpers around rhea, and the runner that prints the lines that compare.py reads.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import rhea from "rhea";

const [address, ...selected] = process.argv.slice(2);
const [host, port] = address.split(":");
const WAIT_MS = 10_000;

/** Polls until `probe` returns a true value, and returns that value. */
export async function until(what, probe) {
  const deadline = Date.now() + WAIT_MS;
  while (Date.now() < deadline) {
    const result = probe();
    if (result) return result;
    await sleep(2);
  }
  throw new Error(`timed out waiting for ${what}`);
}

/** One link, with the messages and outcomes that it has received. */
class Peer {
  constructor(link) {
    this.link = link;
    this.inbox = [];
    this.outcomes = new Map();
    link.on("message", ({ message, delivery }) => this.inbox.push({ message, delivery }));
    for (const outcome of ["accepted", "rejected", "released"]) {
      link.on(outcome, ({ delivery }) => this.outcomes.set(delivery, outcome));
    }
  }

  async send(message) {
    await until("credit", () => this.link.sendable());
    const delivery = this.link.send(typeof message === "string" ? { body: message } : message);
    return until("an outcome", () => this.outcomes.get(delivery));
  }

  take() {
    return until("a message", () => this.inbox.shift());
  }

  async accept() {
    const { message, delivery } = await this.take();
    delivery.accept();
    return message;
  }

  async bodies(count) {
    const bodies = [];
    while (bodies.length < count) bodies.push((await this.accept()).body);
    return bodies;
  }

  async error() {
    return (await until("a detach with an error", () => this.link.error)).condition;
  }
}

class Client {
  constructor(test, options) {
    this.test = test;
    const container = rhea.create_container();
    // Scenarios read errors from the link or connection. Without these listeners, rhea throws or logs them.
    container.on("error", () => {});
    container.on("disconnected", () => (this.disconnected = true));
    container.on("connection_error", ({ error }) => (this.error = error));
    const login = { username: "guest", password: "guest" };
    this.connection = container.connect({ host, port, reconnect: false, tcp_no_delay: true, ...login, ...options });
  }

  async attach(link) {
    const peer = new Peer(link);
    await until("an attach", () => link.remote.attach);
    return peer;
  }

  sender(target, options) {
    return this.attach(this.connection.open_sender({ target, ...options }));
  }

  receiver(source, options) {
    return this.attach(this.connection.open_receiver({ source, autoaccept: false, ...options }));
  }

  /** Sends a request on the management link, and returns the body of its successful response. */
  async call(method, path, body = null) {
    if (!this.requests) {
      const node = { address: "/management" };
      const pair = { name: "management", source: node, target: node, snd_settle_mode: 1, properties: { paired: true } };
      this.requests = await this.sender(node, pair);
      this.responses = await this.receiver(node, pair);
    }
    await until("credit", () => this.requests.link.sendable());
    this.requests.link.send({ message_id: randomUUID(), to: path, subject: method, reply_to: "$me", body });
    const { message } = await this.responses.take();
    if (!message.subject.startsWith("2")) throw new Error(`${method} ${path}: ${message.subject} ${message.body}`);
    return message.body;
  }

  /** Declares a queue, fills it, and returns its address. */
  async queue(suffix, messages = [], queueArguments = {}) {
    const queue = `/queues/${this.test.name(suffix)}`;
    await this.call("PUT", queue, { durable: true, arguments: queueArguments });
    const sender = await this.sender(queue);
    for (const message of messages) await sender.send(message);
    return queue;
  }

  async ready(queue) {
    return (await this.call("GET", queue)).message_count;
  }
}

class Scenario {
  prefix = `${randomUUID()}-`;
  clients = [];
  observed = {};
  unmet = [];

  /** Returns a name that no other run uses. */
  name(suffix) {
    return this.prefix + suffix;
  }

  connect(options) {
    const client = new Client(this, options);
    this.clients.push(client);
    return client;
  }

  expect(label, observed, expected) {
    this.observed[label] = observed ?? null;
    if (!isDeepStrictEqual(observed, expected)) this.unmet.push(`${label}: expected ${JSON.stringify(expected)}`);
  }
}

export async function run(scenarios) {
  const names = selected.length > 0 ? selected : Object.keys(scenarios);
  console.log(JSON.stringify(names));
  for (const name of names) {
    const test = new Scenario();
    try {
      await scenarios[name](test);
    } catch (error) {
      test.unmet.push(String(error));
    }
    for (const client of test.clients) client.connection.close();
    console.log(JSON.stringify({ scenario: name, observed: test.observed, unmet: test.unmet }));
  }
  // A broker that does not answer `close` would keep the process alive.
  setTimeout(() => process.exit(), 1000).unref();
}
