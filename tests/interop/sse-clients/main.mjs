import { checkAiSdk } from "./ai-sdk.mjs";
import { launch } from "./browser.mjs";
import { finish } from "./checks.mjs";
import { checkLibraries } from "./libraries.mjs";

const [home, root] = process.argv.slice(2);
const browser = await launch();
await Promise.all([checkAiSdk({ home, root, browser }), checkLibraries({ home, root, browser })]);
await browser.close();
finish();
