// Polls the admin API for as long as a component shows the result.
import { useEffect, useRef, useState } from "preact/hooks";
import { type Params, queryString } from "../lib/router";
import { admin, ApiError } from "./client";
import { hideTags, showTags } from "./seen";

/** The pause between a response and the next request. */
export const POLL_MS = 3000;

/** A search reads many rows, so it is repeated less often. */
export const SEARCH_POLL_MS = 10_000;

const loaders = new Set<() => Promise<void>>();

/** Reloads everything on the page, for example after a change. */
export async function refresh(): Promise<void> {
  await Promise.all([...loaders].map((load) => load()));
}

document.addEventListener("visibilitychange", () => document.hidden || refresh());

export interface Resource<T> {
  /** The last successful response. It stays while the server is unreachable or other parameters load. */
  data?: T;
  error?: unknown;
  isLoading: boolean;
}

/**
 * Calls `request` now and then every `pollMs`, with the previous result. A `pollMs` of `null` repeats it only
 * on `refresh` and after an error. Polling restarts when `path` or `params` change.
 */
export function usePolling<T>(
  path: string,
  params: Params,
  pollMs: number | null,
  request: (signal: AbortSignal, previous?: T) => Promise<T>,
): Resource<T> {
  const key = path + queryString(params);
  const [state, setState] = useState<{ key?: string; path?: string; data?: T; error?: unknown }>({});
  // The rows stay on the page while other parameters load, so their tags must stay too.
  const resource = useRef(null);
  useEffect(() => () => hideTags(resource), []);

  useEffect(() => {
    let data: T | undefined;
    let timer: number | undefined;
    let pending: AbortController | undefined;
    const stop = () => {
      clearTimeout(timer);
      pending?.abort();
    };
    const load = async () => {
      stop();
      const { signal } = (pending = new AbortController());
      let error: unknown;
      try {
        data = await request(signal, data);
      } catch (failure) {
        error = failure;
      }
      if (signal.aborted) return;
      if (!error) showTags(resource, signal);
      setState({ key, path, data, error });
      const delay = error ? POLL_MS : pollMs;
      if (delay !== null) timer = setTimeout(() => document.hidden || load(), delay);
    };
    void load();
    loaders.add(load);
    return () => {
      loaders.delete(load);
      stop();
    };
  }, [key, pollMs]);

  if (state.key === key) return { data: state.data, error: state.error, isLoading: false };
  return { data: state.path === path ? state.data : undefined, isLoading: true };
}

/** Polls a path of the admin API. */
export function useResource<T>(
  path: string,
  params: Params = {},
  pollMs: number | null = POLL_MS,
): Resource<T> {
  return usePolling(path, params, pollMs, (signal) => admin<T>("GET", path, { params, signal }));
}

/** Polls the one row of a list whose `field` equals `value`, for objects without a path of their own. */
export function useRow<T>(list: string, field: keyof T & string, value: string): Resource<T> {
  const params = { search: value, sort: field, max: 200 };
  return usePolling(list, params, POLL_MS, async (signal) => {
    const page = await admin<Record<string, T[]>>("GET", list, { params, signal });
    const row = page[list]?.find((candidate) => candidate[field] === value);
    if (!row) throw new ApiError(404, `“${value}” does not exist in this vhost.`);
    return row;
  });
}
