// Every event arrives once and in order while tokens expire, the server dies, the network fails and rooms change.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { PLACES, startApp } from "./apps.mjs";
import { check, eventually } from "./harness.mjs";
import { Network } from "./network.mjs";
import { ADMIN, LOGINS, Server } from "./server.mjs";

const TOPICS = ["rooms.a", "rooms.b", "news.eu", "lobby", "news.us.east"];
const MATCHES = { "rooms.*": /^rooms\./, "news.#": /^news\./, "*.eu": /\.eu$/ };

/** Publishes the numbers from 0 to the topics in turn, one at a time and without a pause during faults. */
class Publisher {
  /** The number of confirmed events. */
  count = 0;
  #isStopping = false;

  constructor(client) {
    this.done = (async () => {
      for (; !this.#isStopping; this.count++) {
        await client.publish(TOPICS[this.count % TOPICS.length], this.count, { timeout: 300_000 });
        await sleep(40);
      }
      client.close();
    })();
  }

  /** Waits until each topic has had another event. */
  async round() {
    const goal = this.count + TOPICS.length + 1;
    await eventually(() => assert.ok(this.count >= goal, "the publisher is stuck"));
  }

  /** Returns the confirmed events of a topic or pattern from the number `first`. */
  expected(topic, first = 0) {
    const matches = (name) => MATCHES[topic]?.test(name) ?? name === topic;
    return [...Array(this.count).keys()].filter((n) => n >= first && matches(TOPICS[n % TOPICS.length]));
  }

  stop() {
    this.#isStopping = true;
    return this.done;
  }
}

/** An application's rooms, and the bounds within which each must have started. */
class Rooms {
  #rooms = new Map();

  constructor(app, publisher) {
    Object.assign(this, { app, publisher });
  }

  async join(name, topic, from) {
    const room = { topic, earliest: from ? 0 : this.publisher.count, latest: 0 };
    this.#rooms.set(name, room);
    await this.app.call("join", name, topic, { from });
    if (from) return;
    await this.app.call("ready", name);
    // The event in flight may precede the subscription.
    room.latest = this.publisher.count + 1;
  }

  async leave(name) {
    await this.app.call("leave", name);
    this.#rooms.get(name).length = (await this.app.call("log")).received[name].length;
  }

  /** Waits for the events before the number `end`, and asserts that each room has an unbroken run of its events. */
  async verify(end) {
    const { received, errors } = await eventually(async () => {
      const log = await this.app.call("log");
      for (const [name, { topic, latest, length }] of this.#rooms) {
        const last = this.publisher.expected(topic, latest).findLast((n) => n < end);
        const isCurrent = length !== undefined || last === undefined || log.received[name].at(-1) >= last;
        assert.ok(isCurrent || log.errors.length, `${name} lacks ${last}: ${JSON.stringify(log)}`);
      }
      return log;
    });
    assert.deepEqual([...errors, ...this.app.errors], []);
    await eventually(() =>
      assert.ok(
        Object.values(received)
          .flat()
          .every((n) => n < this.publisher.count),
      ),
    );
    for (const [name, { topic, earliest, latest, length }] of this.#rooms) {
      const events = received[name];
      if (length !== undefined) assert.equal(events.length, length, `${name} received events after it was left`);
      if (!events.length) continue;
      assert.ok(events[0] >= earliest, `${name} starts at ${events[0]}, before ${earliest}`);
      const expected = this.publisher.expected(topic, Math.min(events[0], latest));
      assert.deepEqual(events, expected.slice(0, events.length), name);
    }
  }
}

export async function checkFaults(context) {
  const { home, site, Client } = context;
  const server = await new Server(`${home}/faults`, `${LOGINS}\n[protocols.cloudevents]\nheartbeat_s = 1`).start();
  const [network, backbone] = [await Network.open(server), await Network.open(server)];
  const backoff = { min: 50, max: 500 };
  const options = { user: "faults", silenceTimeout: 4000, backoff };
  const apps = await Promise.all(PLACES.map((place) => startApp(context, place, network.url, options)));
  const publisher = new Publisher(new Client({ url: backbone.url, token: ADMIN, backoff }));
  const all = apps.map((app) => new Rooms(app, publisher));
  const each = (action) => Promise.all(all.map((rooms) => action(rooms, rooms.app)));
  const untilState = (state) =>
    each((_, app) => eventually(async () => assert.equal((await app.call("log")).state, state, app.name)));

  /** Runs a fault on all applications at once, and then checks each of them. */
  async function through(name, fault) {
    const survived = fault().then(() => publisher.round());
    await each((rooms, app) =>
      check(`${app.name}: every event arrives once and in order through ${name}`, async () => {
        await survived;
        await rooms.verify(publisher.count);
        assert.equal((await app.call("log")).transport, app.transport);
      }),
    );
  }

  await through("a change of rooms", async () => {
    await each((rooms) => Promise.all([rooms.join("a", "rooms.a"), rooms.join("b", "rooms.b")]));
    await publisher.round();
    await each(async (rooms) => {
      await rooms.join("overlapping", "rooms.*");
      await rooms.join("replayed", "news.#", "earliest");
      await rooms.leave("b");
      await rooms.join("a again", "rooms.a");
      for (let visit = 0; visit < 5; visit++) {
        await rooms.join(`visit ${visit}`, visit % 2 ? "*.eu" : "rooms.b", visit === 2 ? "earliest" : undefined);
        if (visit) await rooms.leave(`visit ${visit - 1}`);
      }
    });
  });

  await through("a token expiry", async () => {
    // A new room fetches a short-lived token, which cannot be renewed while the backend is down.
    await each((rooms, app) => {
      site.lifetimes.set(app.user, [2, "down"]);
      return rooms.join("lobby", "lobby", "earliest");
    });
    await each((_, app) => eventually(() => assert.deepEqual(site.lifetimes.get(app.user), ["down"])));
    // The expiry time is rounded up to a second.
    await sleep(3000);
    await untilState("reconnecting");
    await publisher.round();
    await each((_, app) => site.lifetimes.delete(app.user));
  });

  await through("kill -9", async () => {
    await server.kill();
    await untilState("reconnecting");
    await each((rooms) => rooms.join("joined while down", "news.eu", "earliest"));
    await server.start();
  });

  await through("a silent network", async () => {
    await untilState("connected");
    network.isSilent = true;
    await untilState("reconnecting");
    await publisher.round();
    await each((rooms) => rooms.leave("a again"));
    network.reset();
  });

  await through("resets during changes of rooms", async () => {
    for (let round = 0; round < 4; round++) {
      const joined = each((rooms) => rooms.join(`reset ${round}`, TOPICS[round], round % 2 ? "earliest" : undefined));
      await sleep(round * 15);
      network.reset();
      backbone.reset();
      await joined;
    }
  });

  await check("no token appears in a URL", async () => {
    assert.match(network.sent, /^authorization: Bearer eyJ/im);
    assert.doesNotMatch(network.sent, /(GET|POST) \S*eyJ/);
  });
  await publisher.stop();
  await each((_, app) => app.call("close"));
}

/** The warning comes after half of this time, which leaves the other half for the renewal on a loaded machine. */
const RENEWED_TOKEN_SECONDS = 30;

export async function checkRenewal(context) {
  const { site, server, admin } = context;
  const checks = PLACES.map((place) =>
    check(`${place.runtime}, ${place.transport}: a token is renewed without reconnecting`, async () => {
      const network = await Network.open(server);
      const app = await startApp(context, place, network.url, { user: "renewal" });
      site.lifetimes.set(app.user, [RENEWED_TOKEN_SECONDS]);
      await app.call("join", "own", app.user);
      await app.call("ready", "own");
      await sleep((RENEWED_TOKEN_SECONDS + 2) * 1000);
      await admin.publish(app.user, "after the expiry");
      await eventually(async () => assert.deepEqual((await app.call("log")).received.own, ["after the expiry"]));
      const { states, errors, tokens } = await app.call("log");
      const seen = { states, errors, tokens, streams: network.streams };
      const expected = { states: ["connecting", "connected"], errors: [], tokens: 2, streams: 1 };
      assert.deepEqual(seen, expected, `the application saw ${JSON.stringify(seen)}`);
      await app.call("close");
    }),
  );
  await Promise.all(checks);
}
