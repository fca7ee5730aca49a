// The entry point of the manual. It is a document of its own, which needs no login.
import { type JSX, render, type TargetedEvent } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import { Drawer, MenuButton, ThemeButton } from "../components/frame";
import { Brand, Icon } from "../components/icon";
import { Loading } from "../components/states";
import { Toast } from "../components/toast";
import { errorText } from "../lib/format";
import { current, hrefWith, navigate, setParams, useLocation } from "../lib/router";
import { type Contents, INDEX, loadContents, pageLink } from "./contents";
import { Navigation } from "./navigation";
import { Results } from "./results";
import { Search } from "./search";
import { View } from "./view";

const QUERY_CHARS_MAX = 200;

/** A search adds one entry to the history, however many keys it takes. */
function onSearch(event: TargetedEvent<HTMLInputElement>): void {
  const params = { search: event.currentTarget.value };
  if (current.value.query.has("search")) setParams(params);
  else navigate(hrefWith(params));
}

function TopBar({ query, onMenu }: { query: string; onMenu: () => void }): JSX.Element {
  return (
    <header class="topbar">
      <MenuButton onClick={onMenu} />
      <div class="search" role="search">
        <Icon name="search" />
        <input
          type="search"
          aria-label="Search the manual"
          placeholder="Search"
          maxLength={QUERY_CHARS_MAX}
          value={query}
          onInput={onSearch}
        />
      </div>
      <span class="spacer wide-only" />
      <a href="../../">Console</a>
      <ThemeButton />
    </header>
  );
}

function Manual({ contents }: { contents: Contents }): JSX.Element {
  const location = useLocation();
  const path = location.segments.join("/") || INDEX;
  const query = (location.query.get("search") ?? "").slice(0, QUERY_CHARS_MAX);
  const isSearching = query.trim() !== "";
  const [isMenuOpen, setMenuOpen] = useState(false);
  const [needsSearch, setNeedsSearch] = useState(false);
  const [search, setSearch] = useState<Search>();
  useLayoutEffect(() => {
    if (!isSearching) return;
    setNeedsSearch(true);
    document.title = "Search · framegate";
    scrollTo(0, 0);
  }, [query]);
  // Indexing takes about a second, so it waits for the first search.
  useEffect(() => void (needsSearch && Search.of(contents).then(setSearch)), [needsSearch]);

  const navigation = <Navigation contents={contents} path={path} />;
  const home = pageLink(INDEX);
  return (
    <div class="shell manual">
      <aside class="sidebar" aria-label="Sidebar">
        <button type="button" class="skip" onClick={() => document.querySelector("input")?.focus()}>
          Skip to search
        </button>
        <a class="home" href={home}>
          <Brand />
        </a>
        {navigation}
      </aside>
      {isMenuOpen && <Drawer onClose={() => setMenuOpen(false)}>{navigation}</Drawer>}
      <div class="content">
        <TopBar query={query} onMenu={() => setMenuOpen(true)} />
        <main>
          {isSearching ? <Results search={search} query={query} /> : <View contents={contents} path={path} />}
        </main>
      </div>
      <Toast />
    </div>
  );
}

async function start(root: HTMLElement): Promise<void> {
  render(<Loading />, root);
  try {
    render(<Manual contents={await loadContents()} />, root);
  } catch (error) {
    render(
      <main class="login">
        <p class="notice bad" role="alert">
          The manual could not be loaded. {errorText(error)}
        </p>
      </main>,
      root,
    );
  }
}

const root = document.getElementById("app");
if (root) void start(root);
