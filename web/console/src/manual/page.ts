// Parses a page's Markdown, and divides it at its headings.
import { Lexer, type MarkedToken, type Token } from "marked";

export interface Section {
  heading: string;
  /** The heading's level, from 1 for the page's title. */
  depth: number;
  anchor: string;
  /** The heading and the blocks up to the next heading. */
  tokens: Token[];
}

export interface Page {
  path: string;
  title: string;
  sections: Section[];
}

const ENTITIES: Record<string, string> = { amp: "&", gt: ">", lt: "<", nbsp: "\u00a0", quot: '"' };

/** The lexer leaves named entities to an HTML parser, which the console's security policy forbids. */
export function decodeEntities(text: string): string {
  return text.replace(/&(amp|gt|lt|nbsp|quot);/g, (entity, name: string) => ENTITIES[name] ?? entity);
}

/** Returns the text without markup. Each paragraph, list item and table row ends with a line break. */
export function plainText(tokens: Token[]): string {
  return tokens.map((token) => textOf(token as MarkedToken)).join("");
}

function textOf(token: MarkedToken): string {
  switch (token.type) {
    case "table":
      return token.rows.map((row) => `${row.map((cell) => plainText(cell.tokens)).join(" · ")}\n`).join("");
    case "list":
      return token.items.map((item) => `${plainText(item.tokens)}\n`).join("");
    case "paragraph":
      return `${plainText(token.tokens)}\n`;
    case "code":
      return `${token.text}\n`;
    case "codespan":
    case "escape":
      return token.text;
    case "text":
      return token.tokens ? plainText(token.tokens) : decodeEntities(token.text).replaceAll("\n", " ");
    default:
      return "tokens" in token ? plainText(token.tokens) : "";
  }
}

/** Returns the anchor that GitHub derives from a heading, so that the same links work in both places. */
function anchorOf(heading: string, earlier: Section[]): string {
  const base = heading
    .toLowerCase()
    .replaceAll(" ", "-")
    .replace(/[^\p{L}\p{N}_-]/gu, "");
  let anchor = base;
  for (let n = 1; earlier.some((section) => section.anchor === anchor); n++) anchor = `${base}-${n}`;
  return anchor;
}

export function parsePage(path: string, markdown: string): Page {
  const sections: Section[] = [];
  for (const token of Lexer.lex(markdown) as MarkedToken[]) {
    if (token.type === "heading" || sections.length === 0) {
      const heading = token.type === "heading" ? plainText(token.tokens) : path;
      const depth = token.type === "heading" ? token.depth : 1;
      sections.push({ heading, depth, anchor: anchorOf(heading, sections), tokens: [] });
    }
    sections.at(-1)?.tokens.push(token);
  }
  return { path, title: sections[0]?.heading ?? path, sections };
}
