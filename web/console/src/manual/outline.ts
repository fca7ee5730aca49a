// Reads the tables of the manual's index, in which each row has a task and the page for it.
import type { MarkedToken } from "marked";
import { type Contents, INDEX, resolvePath } from "./contents";
import { plainText } from "./page";

export interface Entry {
  /** The heading above the table. */
  group: string;
  task: string;
  label: string;
  path: string;
  anchor?: string;
}

export function outline(contents: Contents): Entry[] {
  const entries: Entry[] = [];
  for (const { heading, tokens } of contents.page(INDEX)?.sections ?? []) {
    const rows = (tokens as MarkedToken[]).flatMap((token) => (token.type === "table" ? token.rows : []));
    for (const [first, second] of rows) {
      const task = plainText(first?.tokens ?? []);
      for (const link of (second?.tokens ?? []) as MarkedToken[]) {
        if (link.type !== "link" || contents.target(INDEX, link.href).kind !== "page") continue;
        const [file = "", anchor] = link.href.split("#");
        const path = resolvePath(INDEX, file);
        entries.push({ group: heading, task, label: plainText(link.tokens), path, anchor });
      }
    }
  }
  return entries;
}
