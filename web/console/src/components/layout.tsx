// The building blocks of a page: its heading, cards, tabs, figures and property lists.
import type { ComponentChildren, JSX } from "preact";
import { useId, useLayoutEffect } from "preact/hooks";
import type { Resource } from "../api/resource";
import { text } from "../lib/format";
import { member } from "../lib/json";
import { href, useLocation } from "../lib/router";
import { Loaded } from "./states";

export type Tone = "neutral" | "info" | "good" | "warn" | "bad";

/** A label and its link. */
export type Crumb = [string, string];

interface PageProps {
  title: string;
  description?: string;
  parents?: Crumb[];
  badges?: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Page({ title, description, parents, badges, actions, children }: PageProps): JSX.Element {
  useLayoutEffect(() => void (document.title = `${title} · framegate`), [title]);
  return (
    <>
      <div class="page-head">
        <div class="page-title">
          {parents && (
            <nav class="crumbs" aria-label="Breadcrumb">
              {parents.map(([label, link]) => (
                <a key={link} href={link}>
                  {label}
                </a>
              ))}
            </nav>
          )}
          <div class="row">
            <h1 tabIndex={-1}>{title}</h1>
            {badges}
          </div>
          {description && <p class="muted">{description}</p>}
        </div>
        <div class="row">{actions}</div>
      </div>
      {children}
    </>
  );
}

/** A page about one object. Its badges, actions and content appear once the object has loaded. */
export function DetailPage<T>(props: {
  title: string;
  parents: Crumb[];
  resource: Resource<T>;
  badges?: (data: T) => ComponentChildren;
  actions?: (data: T) => ComponentChildren;
  children: (data: T) => ComponentChildren;
}): JSX.Element {
  const { data, error } = props.resource;
  return (
    <Page
      title={props.title}
      parents={props.parents}
      badges={data && props.badges?.(data)}
      actions={data && !error && props.actions?.(data)}
    >
      <Loaded resource={props.resource}>{props.children}</Loaded>
    </Page>
  );
}

export function Card(props: {
  title: string;
  actions?: ComponentChildren;
  children: ComponentChildren;
}): JSX.Element {
  const id = useId();
  return (
    <section class="card" aria-labelledby={id}>
      <div class="card-head">
        <h2 id={id}>{props.title}</h2>
        <div class="row">{props.actions}</div>
      </div>
      {props.children}
    </section>
  );
}

/** Returns the selected tab, which is in the URL. The first one is the default. */
export function useTab<T extends string>(tabs: Record<T, string>): T {
  const names = Object.keys(tabs) as T[];
  const wanted = useLocation().query.get("tab");
  return names.find((name) => name === wanted) ?? (names[0] as T);
}

export function Tabs({ tabs }: { tabs: Record<string, string> }): JSX.Element {
  const selected = useTab(tabs);
  const { segments } = useLocation();
  return (
    <nav class="tabs" aria-label="Sections">
      {Object.entries(tabs).map(([tab, label]) => (
        <a key={tab} href={href(segments, { tab })} aria-current={tab === selected ? "page" : undefined}>
          {label}
        </a>
      ))}
    </nav>
  );
}

export function Badge(props: { tone?: Tone; children: ComponentChildren }): JSX.Element {
  return <span class={`badge ${props.tone ?? "neutral"}`}>{props.children}</span>;
}

const STATUS_TONES: Record<string, Tone> = {
  active: "good",
  completed: "good",
  delivered: "good",
  live: "good",
  running: "good",
  prioritized: "info",
  submitted: "info",
  waiting: "info",
  working: "info",
  connecting: "warn",
  delayed: "warn",
  draining: "warn",
  paused: "warn",
  pending: "warn",
  reconnecting: "warn",
  suspended: "warn",
  warn: "warn",
  blocked: "bad",
  disabled: "bad",
  error: "bad",
  failed: "bad",
  failing: "bad",
  rejected: "bad",
};

/** A badge whose colour follows from a state's name. */
export function Status({ state }: { state: string }): JSX.Element {
  return <Badge tone={Object.hasOwn(STATUS_TONES, state) ? STATUS_TONES[state] : "neutral"}>{state}</Badge>;
}

/** A row of headline figures, each with a label and a value. */
export function Stats({ items }: { items: [string, string][] }): JSX.Element {
  return (
    <dl class="stats">
      {items.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export type Fact = [string, ComponentChildren];

/** A list of properties. Those without a value are left out. */
export function Facts({ items }: { items: Fact[] }): JSX.Element {
  const present = items.filter(([, value]) => value != null && value !== false && value !== "");
  if (present.length === 0) return <p class="card-body muted">None</p>;
  return (
    <dl class="facts">
      {present.map(([label, value], index) => (
        <div key={index}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Turns the members of a JSON object into facts. */
export function members(object: object | null | undefined): Fact[] {
  return object ? Object.keys(object).map((name) => [name, <code>{text(member(object, name))}</code>]) : [];
}

/** Preformatted text. It is focusable so that a keyboard can scroll it. */
export function Code({ children }: { children: string }): JSX.Element {
  return (
    <pre class="code" tabIndex={0}>
      {children}
    </pre>
  );
}
