// Buttons that change the server, and the dialog that asks for their input or confirmation.
import type { JSX, TargetedEvent } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { refresh } from "../api/resource";
import { freezeTags, thawTags } from "../api/seen";
import { useIdentity } from "../api/session";
import { errorText } from "../lib/format";
import { Store, useStore } from "../lib/store";
import { type Field, Fields, Values } from "./form";
import { Code } from "./layout";
import { ErrorHelp } from "./states";
import type { Column } from "./table";
import { CopyButton, notify, notifyError } from "./toast";

/** A message for the user. With a `secret`, the dialog stays open and shows it. */
type Outcome = string | { message: string; secret: string };

export interface Action {
  /** The text of the button. */
  label: string;
  /** The heading of the dialog. An action without one runs at once. */
  title?: string;
  description?: string;
  fields?: Field[];
  /** The text of the dialog's submit button. The default is `label`. */
  submit?: string;
  tone?: "primary" | "danger";
  run: (values: Values) => Promise<Outcome>;
}

const opened = new Store<Action | null>(null);
let opener: Element | null = null;

/** Closes the dialog at once, so that the rest of the page can take the focus. */
export function closeDialog(): void {
  document.querySelector<HTMLDialogElement>("dialog[open]")?.close();
  // The change may have removed the button that opened the dialog.
  if (opener && !opener.isConnected) document.querySelector<HTMLElement>("main h1")?.focus({ preventScroll: true });
  opener = null;
  opened.set(null);
  thawTags();
}

function openDialog(action: Action): void {
  opener = document.activeElement;
  freezeTags();
  opened.set(action);
}

async function runAtOnce(action: Action): Promise<void> {
  try {
    const outcome = await action.run(new Values(document.createElement("form")));
    notify(typeof outcome === "string" ? outcome : outcome.message);
  } catch (error) {
    notifyError(errorText(error));
  }
  await refresh();
}

/** Renders nothing unless the user is an administrator, because the server refuses everybody else. */
export function ActionButton({ action, small }: { action: Action; small?: boolean }): JSX.Element | null {
  const isRunning = useRef(false);
  if (!useIdentity().may_administer) return null;
  const onClick = async () => {
    if (action.title) return openDialog(action);
    if (isRunning.current) return;
    isRunning.current = true;
    await runAtOnce(action);
    isRunning.current = false;
  };
  return (
    <button
      type="button"
      class={`action ${action.tone ?? ""} ${small ? "small" : ""}`}
      aria-haspopup={action.title ? "dialog" : undefined}
      onClick={onClick}
    >
      {action.label}
    </button>
  );
}

/** Renders the actions that are not `false`. */
export function Actions({ actions, small }: { actions: (Action | false)[]; small?: boolean }): JSX.Element {
  const offered = actions.filter((action) => action !== false);
  return (
    <>
      {offered.map((action) => (
        <ActionButton key={action.label} action={action} small={small} />
      ))}
    </>
  );
}

/** The last column of a table, with the actions on each row. */
export function actionColumn<T>(actions: (row: T) => (Action | false)[]): Column<T> {
  return { title: "Actions", kind: "actions", cell: (row) => <Actions actions={actions(row)} small /> };
}

function Dialog({ action }: { action: Action }): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<unknown>(null);
  const [revealed, setRevealed] = useState<Exclude<Outcome, string> | null>(null);

  // A modal dialog traps focus, closes on Escape and returns focus to its opener. It focuses its first
  // control, which is Cancel in a plain confirmation.
  useLayoutEffect(() => dialog.current?.showModal(), []);
  useLayoutEffect(() => void (revealed && dialog.current?.querySelector("button")?.focus()), [revealed]);

  const close = () => {
    if (opened.value === action) closeDialog();
  };
  // The event comes late, possibly after the same action has opened another dialog.
  const onClose = () => dialog.current?.isConnected && close();
  const onSubmit = async (event: TargetedEvent<HTMLFormElement>) => {
    event.preventDefault();
    if (isBusy) return;
    setBusy(true);
    setError(null);
    try {
      const outcome = await action.run(new Values(event.currentTarget));
      if (typeof outcome === "string") {
        notify(outcome);
        // The next action must start from the new state.
        await refresh();
        // Rendering comes first, in a microtask.
        await new Promise((resolve) => setTimeout(resolve));
        return close();
      }
      setRevealed(outcome);
    } catch (failure) {
      if (opened.value === action) setError(failure);
      else notifyError(errorText(failure));
    }
    setBusy(false);
    void refresh();
  };

  return (
    <dialog ref={dialog} aria-labelledby="dialog-title" aria-describedby="dialog-text" onClose={onClose}>
      <h2 id="dialog-title">{action.title}</h2>
      <p id="dialog-text" class="muted">
        {revealed?.message ?? action.description}
      </p>
      {revealed ? (
        <div class="stack">
          <Code>{revealed.secret}</Code>
          <div class="row end">
            <CopyButton text={revealed.secret} />
            <button type="button" class="primary small" onClick={close}>
              Done
            </button>
          </div>
        </div>
      ) : (
        <form class="stack" onSubmit={onSubmit}>
          {action.fields && <Fields fields={action.fields} />}
          {error !== null && (
            <>
              <p class="notice bad" role="alert">
                {errorText(error)}
              </p>
              <ErrorHelp error={error} />
            </>
          )}
          <div class="row end">
            <button type="button" onClick={close}>
              Cancel
            </button>
            <button class={action.tone === "danger" ? "destructive" : "primary"} aria-disabled={isBusy}>
              {action.submit ?? action.label}
            </button>
          </div>
        </form>
      )}
    </dialog>
  );
}

export function DialogHost(): JSX.Element | null {
  const action = useStore(opened);
  return action && <Dialog key={action} action={action} />;
}
