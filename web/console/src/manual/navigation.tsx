// The list of the manual's pages, with the sections of the page that is open.
import { Fragment, type JSX } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { type Contents, INDEX, pageLink } from "./contents";
import { outline } from "./outline";

export function Navigation({ contents, path }: { contents: Contents; path: string }): JSX.Element {
  const pages = outline(contents).filter((entry) => !entry.anchor);
  // The index may name a page for several tasks.
  const entries = pages.filter((entry) => entry === pages.find((other) => other.path === entry.path));
  const sections = contents.page(path)?.sections.filter((section) => section.depth === 2) ?? [];
  const list = useRef<HTMLElement>(null);
  // The list is longer than the window. scrollIntoView would also move the page.
  useLayoutEffect(() => {
    const top = list.current?.querySelector("[aria-current]")?.getBoundingClientRect().top ?? 0;
    if (top < 0 || top > innerHeight * 0.75) list.current?.scrollBy(0, top - innerHeight / 3);
  }, [path]);
  return (
    <nav ref={list} aria-label="Pages">
      <a href={pageLink(INDEX)} aria-current={path === INDEX ? "page" : undefined}>
        Index
      </a>
      {entries.map((entry, position) => (
        <Fragment key={entry.path}>
          {entry.group !== entries[position - 1]?.group && <p>{entry.group}</p>}
          <a href={pageLink(entry.path)} aria-current={entry.path === path ? "page" : undefined}>
            {entry.label}
          </a>
          {entry.path === path &&
            sections.map(({ anchor, heading }) => (
              <a key={anchor} class="section" href={pageLink(path, anchor)}>
                {heading}
              </a>
            ))}
        </Fragment>
      ))}
    </nav>
  );
}
