import { createRequire } from "node:module";

// tests/lint/run installs the packages under target/, where a plain import would not find them.
const load = createRequire(new URL("../../target/lint/node/", import.meta.url));
const globals = load("globals");

export default [
  // A predicate also matches scripts that have a shebang and no extension.
  { ...load("@eslint/js").configs.recommended, files: [() => true] },
  ...load("typescript-eslint").configs.recommended.map((config) => ({ ...config, files: ["**/*.{ts,mts,cts,tsx}"] })),
  { files: ["web/**"], languageOptions: { globals: globals.browser } },
  { ignores: ["web/**"], languageOptions: { globals: globals.node } },
];
