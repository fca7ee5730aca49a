// An application that records what its client receives. The same code runs in Chromium and in Node.js.

export class App {
  #client;
  #subscriptions = {};
  #topics = {};
  #log = { received: {}, states: [], errors: [], tokens: 0 };

  /** Each token grants only the topics of the present rooms, so that joining needs a right and leaving loses one. */
  constructor(Client, { site, user, ...options }) {
    this.#client = new Client({
      ...options,
      token: async ({ topics }) => {
        const present = topics.filter((topic) => Object.values(this.#topics).includes(topic));
        const query = new URLSearchParams([["user", user], ...present.map((topic) => ["topic", topic])]);
        const response = await fetch(`${site}/token?${query}`);
        if (!response.ok) throw new Error(await response.text());
        this.#log.tokens++;
        return response.text();
      },
      onState: (state, error) => this.#log.states.push(error ? `${state}: ${error.message}` : state),
      onError: (error) => this.#log.errors.push(`${error.code}: ${error.message}`),
    });
  }

  join(name, topic, options) {
    this.#topics[name] = topic;
    const received = (this.#log.received[name] = []);
    this.#subscriptions[name] = this.#client.subscribe(topic, ({ data }) => received.push(data), options);
  }

  ready(name) {
    return this.#subscriptions[name].ready;
  }

  leave(name) {
    delete this.#topics[name];
    this.#subscriptions[name].close();
  }

  log() {
    return { ...this.#log, state: this.#client.state, transport: this.#client.transport };
  }

  close() {
    this.#client.close();
  }
}
