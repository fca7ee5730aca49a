// The last hour of rates and backlog. After the first request, only new samples are transferred.
import { admin } from "./client";
import { type Resource, usePolling } from "./resource";
import type { History } from "./types";

const SAMPLE_MS = 5000;
const KEPT_MS = 3_600_000;

/** Joins two histories. `added` starts with the last sample of `old`. */
function merge(old: History, added: History): History {
  const last = added.time_ms.at(-1);
  if (last === undefined) return old;
  const expired = old.time_ms.filter((time) => time < last - KEPT_MS).length;
  // A protocol that one of the two lacks had no traffic in that period.
  const join = (a = old.time_ms.map(() => 0), b = added.time_ms.map(() => 0)) => [
    ...a.slice(expired, -1),
    ...b,
  ];
  const names = new Set([...(old.protocols ?? []), ...(added.protocols ?? [])].map(({ name }) => name));
  return {
    interval_ms: added.interval_ms,
    time_ms: join(old.time_ms, added.time_ms),
    ready: join(old.ready, added.ready),
    unacked: join(old.unacked, added.unacked),
    published: join(old.published, added.published),
    delivered: join(old.delivered, added.delivered),
    acked: join(old.acked, added.acked),
    redelivered: join(old.redelivered, added.redelivered),
    protocols: [...names].map((name) => {
      const [a, b] = [old, added].map((part) => part.protocols?.find((protocol) => protocol.name === name));
      return {
        name,
        published: join(a?.published, b?.published),
        delivered: join(a?.delivered, b?.delivered),
      };
    }),
  };
}

export function useHistory(path: string): Resource<History> {
  return usePolling<History>(path, {}, SAMPLE_MS, async (signal, old) => {
    const load = (since_ms?: number) => admin<History>("GET", path, { params: { since_ms }, signal });
    const last = old?.time_ms.at(-1);
    if (!old || last === undefined) return load();
    // The last known sample is requested again. It is missing after a restart or a step of the clock.
    const added = await load(last - 1);
    return added.time_ms[0] === last ? merge(old, added) : load();
  });
}
