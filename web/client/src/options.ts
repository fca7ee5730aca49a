// The names of the options. An unknown one is refused, because ignoring a misspelt `filter` or `from` would silently
// deliver the wrong events.
import { invalid } from "./error.js";

// `lease` and `since` are parameters of the server, which the client passes on although its types omit them.
const NAMES = {
  client: [
    "url",
    "token",
    "cookies",
    "transport",
    "WebSocket",
    "vhost",
    "silenceTimeout",
    "backoff",
    "onState",
    "onError",
    "onWarning",
  ],
  backoff: ["min", "max"],
  subscribe: ["from", "filter", "onLoss", "onPresence", "onError"],
  source: ["queue", "topic", "group", "from", "member", "distribution", "filter", "accept", "lease"],
  consume: ["concurrency", "retryDelay", "onError"],
  nack: ["delay", "requeue"],
  publish: ["id", "attributes", "timeout", "ephemeral"],
  request: ["id", "attributes", "timeout"],
  history: ["from", "since", "before", "until", "limit", "reverse", "accept"],
  presence: ["limit", "after"],
};

/** Returns `options`, or throws if it sets an unknown one. */
export function checkOptions<T extends object | undefined>(kind: keyof typeof NAMES, options: T): T {
  const names = NAMES[kind];
  for (const [name, value] of Object.entries(options ?? {})) {
    if (value !== undefined && !names.includes(name)) throw invalid("option", name, `one of ${names.join(", ")}`);
  }
  return options;
}
