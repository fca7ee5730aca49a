// The actions on the dead letters of a consumer group or webhook.
import { request } from "../api/client";
import { count } from "../lib/format";
import type { Action } from "./action";

/** `send` calls the API that has the dead letters at `path`. */
export function deadLetterActions(send: typeof request, path: string, recipient: string): Action[] {
  const resending: Action = {
    label: "Resend dead letters",
    title: "Resend all dead letters?",
    description: `Only ${recipient} will receive them again.`,
    async run() {
      const { resent } = await send<{ resent: number }>("POST", `${path}/resend`);
      return `Dead letters that are pending again: ${count(resent)}.`;
    },
  };
  const discarding: Action = {
    label: "Discard dead letters",
    tone: "danger",
    title: "Discard all dead letters?",
    description: "They cannot be resent afterwards.",
    async run() {
      await send("DELETE", path);
      return "Discarded the dead letters.";
    },
  };
  return [resending, discarding];
}
