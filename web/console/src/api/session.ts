// The credentials and identity of the user, and the selected vhost.
import { current } from "../lib/router";
import { Store, useStore } from "../lib/store";
import type { Identity } from "./types";

const KEY = "framegate-authorization";

export type Session =
  | { state: "checking"; error?: unknown }
  | { state: "out"; reason?: string }
  | { state: "in"; identity: Identity };

export const session = new Store<Session>({ state: "checking" });

/** Returns the `Authorization` header of this browser tab, or `null` without a login. */
export const authorization = (): string | null => sessionStorage.getItem(KEY);

export function startSession(identity: Identity, header: string | null): void {
  if (header) sessionStorage.setItem(KEY, header);
  session.set({ state: "in", identity });
}

export function endSession(reason?: string): void {
  sessionStorage.removeItem(KEY);
  session.set({ state: "out", reason });
}

const NOBODY: Identity = {
  name: "",
  tags: [],
  may_monitor: false,
  may_administer: false,
  anonymous: false,
  default_vhost: "/",
  vhosts: [],
};

const identityOf = (value: Session): Identity => (value.state === "in" ? value.identity : NOBODY);

export const useIdentity = (): Identity => identityOf(useStore(session));

/** Returns the vhost in the URL, or else the listener's, or else the first that the user may enter. */
export function vhost(): string {
  const { default_vhost: fallback, vhosts } = identityOf(session.value);
  return current.value.query.get("vhost") ?? (vhosts.includes(fallback) ? fallback : (vhosts[0] ?? fallback));
}

export function base64(text: string): string {
  return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
}

export const basic = (user: string, password: string): string => `Basic ${base64(`${user}:${password}`)}`;
