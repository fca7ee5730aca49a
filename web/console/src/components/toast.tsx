// Reports the result of the last action.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { warnings } from "../api/client";
import { Store, useStore } from "../lib/store";
import { Icon } from "./icon";

const toast = new Store<{ text: string; isError: boolean } | null>(null);

export const notify = (text: string): void => toast.set({ text, isError: false });
export const notifyError = (text: string): void => toast.set({ text, isError: true });
const dismissToast = (): void => toast.set(null);
const dismissWarnings = (): void => warnings.set([]);

export function dismissToasts(): void {
  dismissToast();
  dismissWarnings();
}

const SUCCESS_VISIBLE_MS = 8000;

/** The live region. A success fades by itself, while errors and warnings stay until they are dismissed. */
export function Toast(): JSX.Element {
  const shown = useStore(toast);
  const shownWarnings = useStore(warnings);
  useEffect(() => {
    if (!shown || shown.isError) return;
    const timer = setTimeout(dismissToast, SUCCESS_VISIBLE_MS);
    return () => clearTimeout(timer);
  }, [shown]);
  return (
    <div class="toasts" role="status">
      {shownWarnings.length > 0 && (
        <div class="toast warn">
          <Icon name="alert" />
          <div class="stack" role="group" aria-label="Warnings" tabIndex={0}>
            {shownWarnings.map((warning) => (
              <p key={warning}>Warning: {warning}</p>
            ))}
          </div>
          <button type="button" class="quiet" aria-label="Dismiss the warnings" onClick={dismissWarnings}>
            <Icon name="close" />
          </button>
        </div>
      )}
      {shown && (
        <div class={`toast ${shown.isError ? "bad" : "good"}`}>
          <Icon name={shown.isError ? "alert" : "check"} />
          <span>{shown.text}</span>
          <button type="button" class="quiet" aria-label="Dismiss" onClick={dismissToast}>
            <Icon name="close" />
          </button>
        </div>
      )}
    </div>
  );
}

export function CopyButton({ text }: { text: string }): JSX.Element {
  const [copied, setCopied] = useState<string | null>(null);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
      setCopied(text);
    } catch {
      notifyError("The browser allows copying only over HTTPS. Select the text and copy it instead.");
    }
  };
  return (
    <button type="button" class="small" aria-live="polite" onClick={copy}>
      {copied === text ? "Copied" : "Copy"}
    </button>
  );
}
