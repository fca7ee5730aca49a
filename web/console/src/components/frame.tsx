// The parts of the frame that the console and the manual share.
import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { useStore } from "../lib/store";
import { theme, toggleTheme } from "../lib/theme";
import { Brand, Icon } from "./icon";

/** The navigation on narrow screens. It is a modal dialog, so the browser manages its focus. */
export function Drawer({
  children,
  onClose,
}: {
  children: ComponentChildren;
  onClose: () => void;
}): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const close = () => {
    dialog.current?.close();
    onClose();
  };
  return (
    <dialog
      ref={dialog}
      class="drawer"
      aria-label="Menu"
      onClick={close}
      onClose={() => dialog.current?.isConnected && onClose()}
    >
      <div class="drawer-head">
        <Brand />
        <button type="button" class="quiet" aria-label="Close menu">
          <Icon name="close" />
        </button>
      </div>
      {children}
    </dialog>
  );
}

export function MenuButton({ onClick }: { onClick: () => void }): JSX.Element {
  return (
    <button type="button" class="quiet menu" aria-label="Menu" aria-haspopup="dialog" onClick={onClick}>
      <Icon name="menu" />
    </button>
  );
}

export function ThemeButton(): JSX.Element {
  const isDark = useStore(theme) === "dark";
  const label = `Use the ${isDark ? "light" : "dark"} theme`;
  return (
    <button type="button" class="quiet" aria-label={label} title={label} onClick={toggleTheme}>
      <Icon name={isDark ? "sun" : "moon"} />
    </button>
  );
}
