// Ranks the manual's pages for a question, and finds the best section of each.
import MiniSearch from "minisearch";
import { type Contents, INDEX } from "./contents";
import { outline } from "./outline";
import { type Page, plainText, type Section } from "./page";
import { splitWords, termsOf, withSynonyms } from "./terms";

const RESULTS_MAX = 20;

/** How much each further matching section of a page counts, relative to the one before it. */
const NEXT_SECTION_WEIGHT = 0.4;

/** The changelog and the reference pages mention every subject, but a guide explains it. */
function weightOf({ path }: Page): number {
  if (path === "CHANGELOG.md") return 0.4;
  return path.startsWith("docs/reference/") ? 0.7 : 1;
}

export interface Result {
  page: Page;
  section: Section;
  text: string;
  /** The terms that matched. */
  terms: string[];
}

interface Document extends Omit<Result, "terms"> {
  id: number;
  title: string;
  heading: string;
  /** What the manual's index says that the section is for. */
  tasks: string;
}

export class Search {
  readonly #documents: Document[] = [];
  readonly #index = new MiniSearch<Document>({
    fields: ["title", "heading", "tasks", "text"],
    tokenize: splitWords,
    processTerm: termsOf,
    searchOptions: {
      boost: { heading: 2, tasks: 2 },
      // The last word may be unfinished.
      prefix: (term, position, terms) => position === terms.length - 1 && term.length > 2,
      fuzzy: (term) => term.length > 5 && 1,
    },
  });

  /** Indexes every page, and lets the browser handle input after each. */
  static async of(contents: Contents): Promise<Search> {
    const search = new Search();
    const entries = outline(contents);
    for (const path of contents.pagePaths) {
      const page = contents.page(path);
      // The index is searched through the pages that it lists.
      if (!page || path === INDEX) continue;
      for (const section of page.sections) {
        const tasks = entries
          .filter(
            (entry) => entry.path === path && (entry.anchor ?? page.sections[0]?.anchor) === section.anchor,
          )
          .map((entry) => `${entry.task} ${entry.group}`);
        search.#add(page, section, tasks.join("\n"));
      }
      await new Promise((resolve) => setTimeout(resolve));
    }
    return search;
  }

  #add(page: Page, section: Section, tasks: string): void {
    const text = plainText(section.tokens.filter((token) => token.type !== "heading"));
    const id = this.#documents.length;
    const document = { id, page, section, title: page.title, heading: section.heading, tasks, text };
    this.#documents.push(document);
    this.#index.add(document);
  }

  /** Returns one result for each matching page, the best first. */
  find(query: string): Result[] {
    const pages = new Map<Page, { best: Result; score: number; weight: number }>();
    for (const { id, score, terms } of this.#index.search(withSynonyms(query))) {
      const document = this.#documents[id];
      if (!document) continue;
      const { page } = document;
      const match = pages.get(page) ?? { best: { ...document, terms }, score: 0, weight: weightOf(page) };
      match.score += score * match.weight;
      match.weight *= NEXT_SECTION_WEIGHT;
      pages.set(page, match);
    }
    const ranked = [...pages.values()].sort((a, b) => b.score - a.score);
    return ranked.slice(0, RESULTS_MAX).map(({ best }) => best);
  }
}
