// Remembers the entity tag of each object on the page, so that a change applies only to what the user has seen.
import type { Params } from "../lib/router";

/** Entity tags by the URL of their object, which is relative to the admin API. */
export type Tags = Record<string, string>;

/** The tags that the reads with one signal have received. */
const received = new WeakMap<AbortSignal, Tags>();

/** The tags of the data that each resource shows. */
const shown = new Map<object, Tags>();

/** The tags at the time when the open dialog appeared. Its text and fields date from then. */
let frozen: Tags[] | null = null;

export function receiveTags(signal: AbortSignal, tags: Tags): void {
  received.set(signal, { ...received.get(signal), ...tags });
}

/** Notes that `resource` now shows the result of the reads with `signal`. */
export const showTags = (resource: object, signal: AbortSignal): void =>
  void shown.set(resource, received.get(signal) ?? {});

export const hideTags = (resource: object): void => void shown.delete(resource);

export const freezeTags = (): void => void (frozen = [...shown.values()]);

export const thawTags = (): void => void (frozen = null);

const segmentsOf = (path: string): string[] => path.split("/").map(decodeURIComponent);

/** Returns the tag of a request's subject: the object whose URL is the longest prefix of the request's. */
export function tagOf(
  path: string,
  params: Params = {},
  sources: Tags[] = frozen ?? [...shown.values()],
): string | undefined {
  const target = segmentsOf(path);
  let best: { tag: string; depth: number } | undefined;
  for (const [url, tag] of sources.flatMap(Object.entries<string>)) {
    const [prefix = "", query] = url.split("?");
    const segments = segmentsOf(prefix);
    const isSubject =
      segments.every((segment, index) => segment === target[index]) &&
      [...new URLSearchParams(query)].every(([name, value]) => params[name] === value);
    if (isSubject && segments.length > (best?.depth ?? 0)) best = { tag, depth: segments.length };
  }
  return best?.tag;
}
