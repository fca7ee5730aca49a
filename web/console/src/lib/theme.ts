// The colour theme. It follows the system until the user picks one.
import { Store } from "./store";

type Theme = "light" | "dark";

const KEY = "framegate-theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");

function preferred(): Theme {
  const chosen = localStorage.getItem(KEY);
  if (chosen === "light" || chosen === "dark") return chosen;
  return prefersDark.matches ? "dark" : "light";
}

export const theme = new Store(preferred());

function apply(): void {
  document.documentElement.dataset.theme = preferred();
  theme.set(preferred());
}

export function toggleTheme(): void {
  localStorage.setItem(KEY, theme.value === "dark" ? "light" : "dark");
  apply();
}

prefersDark.addEventListener("change", apply);
apply();
