// A connection of pusher-js or Laravel Echo in the browser.
/* global window */
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

/** Waits until `condition` is true. The check's deadline limits the wait. */
export async function until(condition) {
  while (!(await condition())) await sleep(20);
}

/** Runs in the page. With a `broadcaster`, it creates the connection through Echo. */
function create({ app, user, options }) {
  const authorization = { headers: { "x-user": user } };
  const settings = {
    key: app.key,
    wsHost: app.host,
    wsPort: app.port,
    wssPort: app.port,
    forceTLS: false,
    enabledTransports: ["ws", "wss"],
    ...options,
  };
  const echo = options.broadcaster && new window.Echo({ auth: authorization, ...settings });
  const pusher = echo
    ? echo.connector.pusher
    : new window.Pusher(settings.key, {
        cluster: "",
        channelAuthorization: authorization,
        userAuthentication: authorization,
        ...settings,
      });
  const { readable, writable } = new TransformStream();
  const writer = writable.getWriter();
  const record = (...entry) => void writer.write(entry);
  return { echo, pusher, record, entries: readable.getReader() };
}

export class Client {
  #handle;

  static async open(page, app, user, options = {}) {
    const client = new Client();
    client.#handle = await page.evaluateHandle(create, { app, user, options });
    return client;
  }

  /** Runs `action` in the page. Its first argument has `pusher`, `echo` and `record`. */
  run(action, argument) {
    return this.#handle.evaluate(action, argument);
  }

  /** Waits for the next entry that the page passes to `record`. */
  next() {
    return this.run(async ({ entries }) => (await entries.read()).value);
  }

  async expect(...entry) {
    assert.deepEqual(await this.next(), entry);
  }

  /** Subscribes, and records the name and data of the channel's events. Returns the members of a presence channel. */
  async subscribe(channel) {
    await this.run(({ pusher, record }, channel) => void pusher.subscribe(channel).bind_global(record), channel);
    const [event, data] = await this.next();
    assert.equal(event, "pusher:subscription_succeeded", JSON.stringify(data));
    return data?.members;
  }

  /** Signs in, and records the events that are sent to the user. */
  async signIn() {
    await this.run(({ pusher, record }) => {
      pusher.user.bind_global(record);
      pusher.signin();
    });
    await until(() => this.run(({ pusher }) => pusher.user.serverToUserChannel?.subscribed));
  }

  trigger(...message) {
    return this.run(({ pusher }, [channel, event, data]) => pusher.channel(channel).trigger(event, data), message);
  }

  socketId() {
    return this.run(({ pusher }) => pusher.connection.socket_id);
  }

  reaches(state) {
    return until(() => this.run(({ pusher }, state) => pusher.connection.state === state, state));
  }

  close() {
    return this.run(({ pusher }) => pusher.disconnect());
  }
}
