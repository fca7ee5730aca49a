// The results of a search, each with the passage that matches best.
import type { JSX } from "preact";
import { Empty, Loading } from "../components/states";
import { INDEX, pageLink } from "./contents";
import type { Result, Search } from "./search";
import { splitWords, termsOf, WORD } from "./terms";

const EXCERPT_CHARS_MAX = 220;
/** How much of a long passage is shown before its first match. */
const LEAD_CHARS = 60;

function Excerpt({ text, terms }: Result): JSX.Element {
  const isMatch = (word: string) => termsOf(word).some((term) => terms.includes(term));
  const countMatches = (line: string) => {
    const found = splitWords(line).flatMap(termsOf);
    return terms.filter((term) => found.includes(term)).length;
  };
  const line = text
    .split("\n")
    .reduce((best, next) => (countMatches(next) > countMatches(best) ? next : best));
  const first = [...line.matchAll(WORD)].find(([word]) => isMatch(word))?.index ?? 0;
  const isCut = line.length > EXCERPT_CHARS_MAX && first > LEAD_CHARS;
  const start = isCut ? line.lastIndexOf(" ", first - LEAD_CHARS) + 1 : 0;
  const end = start + EXCERPT_CHARS_MAX;
  const pieces = line.slice(start, end).split(new RegExp(`(${WORD.source})`, "u"));
  return (
    <p class="muted clamp">
      {start > 0 && "… "}
      {pieces.map((piece) => (isMatch(piece) ? <mark>{piece}</mark> : piece))}
      {end < line.length && "…"}
    </p>
  );
}

function List({ results }: { results: Result[] }): JSX.Element {
  if (results.length === 0) {
    return (
      <Empty title="No page matches">
        Try other words, or find your task in{" "}
        <a class="inline" href={pageLink(INDEX)}>
          the index
        </a>
        .
      </Empty>
    );
  }
  return (
    <ol class="results" aria-label="Results">
      {results.map((result) => {
        const { page, section } = result;
        const isTop = section === page.sections[0];
        return (
          <li key={page.path}>
            <a href={pageLink(page.path, isTop ? undefined : section.anchor)}>
              {isTop ? page.title : `${page.title} › ${section.heading}`}
            </a>
            <Excerpt {...result} />
          </li>
        );
      })}
    </ol>
  );
}

/** `search` is absent while the pages are being indexed. */
export function Results({ search, query }: { search?: Search; query: string }): JSX.Element {
  return (
    <article>
      <h1 tabIndex={-1}>Results for “{query}”</h1>
      {search ? <List results={search.find(query)} /> : <Loading />}
    </article>
  );
}
