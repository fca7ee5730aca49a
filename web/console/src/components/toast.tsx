// Reports the result of the last action.
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { Store, useStore } from "../lib/store";
import { Icon } from "./icon";

const toast = new Store<{ text: string; isError: boolean } | null>(null);

export const notify = (text: string): void => toast.set({ text, isError: false });
export const notifyError = (text: string): void => toast.set({ text, isError: true });
export const dismissToast = (): void => toast.set(null);

const SUCCESS_VISIBLE_MS = 8000;

/** The live region. A success fades by itself, while an error stays until it is dismissed. */
export function Toast(): JSX.Element {
  const shown = useStore(toast);
  useEffect(() => {
    if (!shown || shown.isError) return;
    const timer = setTimeout(dismissToast, SUCCESS_VISIBLE_MS);
    return () => clearTimeout(timer);
  }, [shown]);
  return (
    <div class="toasts" role="status">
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
