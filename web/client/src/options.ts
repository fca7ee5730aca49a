// The names of the options. An unknown one causes a warning, because a misspelt `filter` or `from` delivers the wrong
// events.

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
  subscribe: ["from", "filter", "load", "onLoss", "onPresence", "onError", "end", "onEnd"],
  source: ["queue", "topic", "group", "from", "member", "distribution", "maxAttempts", "scheduleMs", "filter", "accept", "lease"],
  consume: ["concurrency", "retryDelay", "onError"],
  ack: ["result"],
  nack: ["delay", "requeue", "error"],
  publish: ["id", "type", "attributes", "timeout", "ephemeral"],
  request: ["id", "type", "attributes", "timeout"],
  history: ["from", "since", "before", "until", "limit", "reverse", "accept", "filter"],
  presence: ["limit", "after"],
  addMany: ["idempotencyKey"],
  wait: ["timeout"],
};

export type OptionKind = keyof typeof NAMES;

/** Returns a warning for each unknown option that is set. */
export function unknownOptions(kind: OptionKind, options: object | undefined): string[] {
  const names = NAMES[kind];
  return Object.entries(options ?? {})
    .filter(([name, value]) => value !== undefined && !names.includes(name))
    .map(([name]) => `unknown option "${name}": expected one of ${names.join(", ")}`);
}

/** Returns the options without the unknown ones, which the server would refuse. */
export function knownOptions<T extends object>(kind: OptionKind, options: T): T {
  return Object.fromEntries(Object.entries(options).filter(([name]) => NAMES[kind].includes(name))) as T;
}
