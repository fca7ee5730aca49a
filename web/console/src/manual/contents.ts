// Downloads the manual that web/build.rs collects, and finds what its links lead to.
import { href } from "../lib/router";
import { type Page, parsePage } from "./page";

export const INDEX = "docs/README.md";

/** What a link leads to. `source` is a file of the repository that is not part of the manual. */
export type Target = { kind: "page" | "file" | "external"; url: string } | { kind: "source"; path: string };

export const pageLink = (path: string, section?: string): string => href(path.split("/"), { section });

/** Returns the path in the repository of a relative link on the page `from`. */
export function resolvePath(from: string, link: string): string {
  const { pathname } = new URL(link, `file:///${from}`);
  return pathname.slice(1).replace(/\/$/, "");
}

export class Contents {
  /** The Markdown of each page by its path. Pictures and examples have an empty text. */
  readonly #texts: Map<string, string>;
  readonly #parsed = new Map<string, Page>();

  constructor(texts: Map<string, string>) {
    this.#texts = texts;
  }

  get pagePaths(): string[] {
    return [...this.#texts.keys()].filter((path) => path.endsWith(".md"));
  }

  page(path: string): Page | undefined {
    const text = this.#texts.get(path);
    if (text && !this.#parsed.has(path)) this.#parsed.set(path, parsePage(path, text));
    return this.#parsed.get(path);
  }

  filesIn(folder: string): string[] {
    return [...this.#texts.keys()].filter((path) => path.startsWith(`${folder}/`));
  }

  target(from: string, link: string): Target {
    if (/^(https?|mailto):/.test(link)) return { kind: "external", url: link };
    const [file = "", section] = link.split("#");
    const path = resolvePath(from, file);
    if (this.#texts.get(path) === "") return { kind: "file", url: path };
    const isShown = this.#texts.has(path) || this.filesIn(path).length > 0;
    return isShown ? { kind: "page", url: pageLink(path, section) } : { kind: "source", path };
  }
}

export async function loadContents(): Promise<Contents> {
  const response = await fetch("contents.gz");
  if (!response.ok || !response.body) throw new Error(`The server answered with status ${response.status}.`);
  const text = await new Response(response.body.pipeThrough(new DecompressionStream("gzip"))).text();
  // Each path and each text ends with a zero byte.
  const entries = text.matchAll(/([^\0]+)\0([^\0]*)\0/g);
  return new Contents(new Map(Array.from(entries, ([, path = "", page = ""]) => [path, page])));
}
