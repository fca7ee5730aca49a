// Shows what the URL names: a page such as `#/docs/guides/jobs.md?section=flows`, or a folder of examples.
import type { JSX } from "preact";
import { useLayoutEffect, useMemo } from "preact/hooks";
import { Empty } from "../components/states";
import { useLocation } from "../lib/router";
import { type Contents, INDEX, pageLink } from "./contents";
import { headingId, Markdown } from "./markdown";

function Folder({ contents, path }: { contents: Contents; path: string }): JSX.Element {
  return (
    <article>
      <h1 tabIndex={-1}>{path}</h1>
      <ul>
        {contents.filesIn(path).map((file) => (
          <li key={file}>
            <a href={file.endsWith(".md") ? pageLink(file) : file}>{file.slice(path.length + 1)}</a>
          </li>
        ))}
      </ul>
    </article>
  );
}

function Unknown(): JSX.Element {
  return (
    <article>
      <h1 tabIndex={-1}>Unknown page</h1>
      <Empty title="The manual of this release has no such page">
        Search for its subject, or open{" "}
        <a class="inline" href={pageLink(INDEX)}>
          the index
        </a>
        .
      </Empty>
    </article>
  );
}

export function View({ contents, path }: { contents: Contents; path: string }): JSX.Element {
  const anchor = useLocation().query.get("section");
  const page = contents.page(path);
  useLayoutEffect(() => {
    document.title = `${page?.title ?? path} · framegate`;
    const heading = anchor ? document.getElementById(headingId(anchor)) : null;
    if (heading) heading.scrollIntoView();
    else scrollTo(0, 0);
    // A reader who has just emptied the search field may want to type again.
    if (document.activeElement instanceof HTMLInputElement) return;
    (heading ?? document.querySelector("h1"))?.focus({ preventScroll: true });
  }, [path, anchor]);
  // The reference pages have thousands of elements, so a page is rendered only once.
  return useMemo(() => {
    if (page) return <Markdown key={path} contents={contents} page={page} />;
    return contents.filesIn(path).length > 0 ? (
      <Folder key={path} contents={contents} path={path} />
    ) : (
      <Unknown key={path} />
    );
  }, [contents, path]);
}
