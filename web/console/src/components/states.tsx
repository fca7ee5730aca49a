// The loading, empty, error and disconnected states that every page shares.
import type { ComponentChildren, JSX } from "preact";
import { ApiError, UnreachableError } from "../api/client";
import { refresh, type Resource } from "../api/resource";
import { errorText } from "../lib/format";
import { HELP, type Help, HelpLink } from "./help";
import { Icon } from "./icon";

export function Loading(): JSX.Element {
  return (
    <div class="skeleton" data-state="loading" role="status">
      <span class="visually-hidden">Loading</span>
      <i />
      <i />
      <i />
    </div>
  );
}

/** `help` replaces the link to the section's page of the manual. */
export function Empty(props: { title: string; help?: Help; children?: ComponentChildren }): JSX.Element {
  return (
    <div class="state" data-state="empty">
      <Icon name="empty" />
      <strong>{props.title}</strong>
      {props.children && <p>{props.children}</p>}
      <HelpLink help={props.help} />
    </div>
  );
}

function errorTitle(error: unknown): string {
  if (error instanceof UnreachableError) return "Waiting for the server";
  const status = error instanceof ApiError ? error.status : undefined;
  if (status === 403) return "Access denied";
  return status === 404 ? "Not found" : "Something went wrong";
}

/** Links to the page that explains an error. A request that the server rejected gets the section's page. */
export function ErrorHelp({ error }: { error: unknown }): JSX.Element | null {
  // A server that cannot be reached cannot serve its manual either.
  if (error instanceof UnreachableError) return null;
  if (!(error instanceof ApiError) || error.status >= 500) return <HelpLink help={HELP.troubleshooting} />;
  return <HelpLink help={error.status === 403 ? HELP.permissions : undefined} />;
}

export function Failure({ error, retry = refresh }: { error: unknown; retry?: () => void }): JSX.Element {
  return (
    <div class="state" data-state={error instanceof UnreachableError ? "disconnected" : "error"} role="alert">
      <Icon name="alert" />
      <strong>{errorTitle(error)}</strong>
      <p>{errorText(error)}</p>
      <ErrorHelp error={error} />
      <button type="button" onClick={retry}>
        Try again
      </button>
    </div>
  );
}

/** Renders a resource's data, or its state while there is none. Data stays while the server is away. */
export function Loaded<T>(props: {
  resource: Resource<T>;
  children: (data: T) => ComponentChildren;
}): JSX.Element {
  const { data, error } = props.resource;
  if (error && (data === undefined || !(error instanceof UnreachableError))) return <Failure error={error} />;
  return data === undefined ? <Loading /> : <>{props.children(data)}</>;
}
