// The frame around every page: navigation, vhost selector, connection state and user.
import { type ComponentChildren, Fragment, type JSX } from "preact";
import { useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, isConnected, reloadIdentity } from "./api/client";
import { usePolling } from "./api/resource";
import { authorization, endSession, useIdentity, vhost } from "./api/session";
import { closeDialog, DialogHost } from "./components/action";
import { Drawer, MenuButton, ThemeButton } from "./components/frame";
import { HELP, MANUAL_URL, SectionHelp } from "./components/help";
import { Brand, Icon } from "./components/icon";
import { Badge, Page } from "./components/layout";
import { Failure } from "./components/states";
import { dismissToasts, Toast } from "./components/toast";
import { href, navigate, useLocation } from "./lib/router";
import { useStore } from "./lib/store";
import { findPage, type Section, sectionsFor } from "./sections";

/** How often the user's roles and vhosts are read again. This also detects a lost server on any page. */
const IDENTITY_POLL_MS = 5000;

function Problem({ title, error, retry }: { title: string; error: unknown; retry?: () => void }) {
  return (
    <Page title={title}>
      <div class="card">
        <Failure error={error} retry={retry} />
      </div>
    </Page>
  );
}

/** Keeps the navigation usable if a page fails to render. */
function Boundary({ children }: { children: ComponentChildren }): JSX.Element {
  const [error, reset] = useErrorBoundary();
  return error ? <Problem title="Error" error={error} retry={reset} /> : <>{children}</>;
}

function Navigation({ sections, selected }: { sections: Section[]; selected?: Section }): JSX.Element {
  return (
    <nav aria-label="Main">
      {sections.map((section) => (
        <Fragment key={section.id}>
          {section.group && <p>{section.group}</p>}
          <a href={href([section.id])} aria-current={section === selected ? "page" : undefined}>
            <Icon name={section.icon} />
            {section.label}
          </a>
        </Fragment>
      ))}
    </nav>
  );
}

function TopBar({ section, onMenu }: { section: string; onMenu: () => void }): JSX.Element {
  const identity = useIdentity();
  const connected = useStore(isConnected);
  return (
    <header class="topbar">
      <MenuButton onClick={onMenu} />
      <label for="vhost" class="muted">
        Vhost
      </label>
      <select
        id="vhost"
        value={vhost()}
        onChange={(event) => navigate(href([section], { vhost: event.currentTarget.value }))}
      >
        {[...new Set([...identity.vhosts, vhost()])].map((name) => (
          <option key={name} value={name}>
            {name}
          </option>
        ))}
      </select>
      <span class="spacer" />
      <span class={`live ${connected ? "good" : "bad"}`}>
        <span class="wide-only">{connected ? "Live" : "Offline"}</span>
      </span>
      <span class="user wide-only">{identity.name}</span>
      {identity.may_monitor && !identity.may_administer && <Badge>read-only</Badge>}
      <a class="manual-link" href={MANUAL_URL} target="_blank" aria-label="Manual">
        <Icon name="book" />
        <span class="wide-only">Manual</span>
      </a>
      <ThemeButton />
      {authorization() && (
        <button type="button" class="quiet" aria-label="Log out" title="Log out" onClick={() => endSession()}>
          <Icon name="logout" />
        </button>
      )}
    </header>
  );
}

export function Shell(): JSX.Element {
  const sections = sectionsFor(useIdentity());
  const home = sections[0]?.id ?? "playground";
  const { segments } = useLocation();
  const found = findPage(segments.length > 0 ? segments : [home]);
  const [isMenuOpen, setMenuOpen] = useState(false);
  const connected = useStore(isConnected);
  const main = useRef<HTMLElement>(null);
  usePolling("whoami", {}, IDENTITY_POLL_MS, reloadIdentity);

  const focusHeading = () => main.current?.querySelector("h1")?.focus({ preventScroll: true });
  const place = JSON.stringify([vhost(), segments]);
  const firstPlace = useRef<string | null>(place);
  useLayoutEffect(() => {
    if (firstPlace.current === place) return;
    firstPlace.current = null;
    // An action belongs to the page and vhost on which it was opened.
    closeDialog();
    scrollTo(0, 0);
    // Arrow keys change a closed select, which must keep the focus for the next key.
    if (document.activeElement?.id !== "vhost") focusHeading();
  }, [place]);
  useLayoutEffect(() => () => (closeDialog(), dismissToasts()), []);

  let page = found?.page ?? (
    <Problem title="Unknown page" error={new ApiError(404, "This link leads nowhere.")} />
  );
  if (found && !sections.includes(found.section)) {
    page = (
      <Problem title={found.section.label} error={new ApiError(403, "Your user may not open this page.")} />
    );
  }
  const help = found?.section.help ?? HELP.console;
  const navigation = <Navigation sections={sections} selected={found?.section} />;
  return (
    <div class="shell">
      <aside class="sidebar" aria-label="Sidebar">
        <button type="button" class="skip" onClick={focusHeading}>
          Skip to content
        </button>
        <a class="home" href={href([home])}>
          <Brand />
        </a>
        {navigation}
      </aside>
      {isMenuOpen && <Drawer onClose={() => setMenuOpen(false)}>{navigation}</Drawer>}
      <div class="content">
        <TopBar section={found?.section.id ?? home} onMenu={() => setMenuOpen(true)} />
        <main ref={main}>
          {!connected && (
            <p class="notice bad offline" role="alert">
              <Icon name="alert" />
              <span>
                <strong>Disconnected.</strong> The data may be out of date. Reconnecting…
              </span>
            </p>
          )}
          <SectionHelp.Provider value={help}>
            <Boundary key={place}>{page}</Boundary>
          </SectionHelp.Provider>
        </main>
      </div>
      <SectionHelp.Provider value={help}>
        <DialogHost />
      </SectionHelp.Provider>
      <Toast />
    </div>
  );
}
