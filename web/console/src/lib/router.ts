// Hash routes such as `#/queues/orders?vhost=shop`. They need no server support, so any path prefix works.
import { Store, useStore } from "./store";

export type Params = Record<string, string | string[] | number | boolean | null | undefined>;

export interface Location {
  segments: string[];
  query: URLSearchParams;
}

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function parse(): Location {
  const [path = "", ...query] = location.hash.slice(1).split("?");
  return {
    segments: path.split("/").filter(Boolean).map(decode),
    query: new URLSearchParams(query.join("?")),
  };
}

export const current = new Store(parse());
addEventListener("hashchange", () => current.set(parse()));

export const useLocation = (): Location => useStore(current);

/** Returns `?a=1&b=2` without the absent and empty parameters, or an empty string. */
export function queryString(params: Params): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    for (const item of [value ?? ""].flat()) if (item !== "") query.append(name, String(item));
  }
  const text = query.toString();
  return text && `?${text}`;
}

/** Returns the link to a page, in the current vhost unless `params` names another. */
export function href(segments: (string | number)[], params: Params = {}): string {
  const query = queryString({ vhost: current.value.query.get("vhost"), ...params });
  return `#/${segments.map(encodeURIComponent).join("/")}${query}`;
}

export function navigate(link: string): void {
  location.hash = link;
  current.set(parse());
}

/** Returns the link to the current page with some parameters changed. */
export function hrefWith(params: Params): string {
  const { segments, query } = current.value;
  return href(segments, { ...Object.fromEntries(query), ...params });
}

/** Changes parameters of the current page without adding a history entry. */
export function setParams(params: Params): void {
  history.replaceState(null, "", hrefWith(params));
  current.set(parse());
}
