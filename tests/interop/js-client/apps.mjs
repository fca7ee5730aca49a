// Starts the application of app.mjs in Chromium or in this process, behind one interface.
import WebSocket from "ws";
import { App } from "./app.mjs";
import { WAIT_MS } from "./harness.mjs";

export const TRANSPORTS = ["websocket", "sse"];
export const PLACES = ["Chromium", "Node"].flatMap((runtime) =>
  TRANSPORTS.map((transport) => ({ runtime, transport })),
);

/** Opens a page in a new profile, which has its own six connections. Its uncaught errors are kept in `errors`. */
export async function openPage(browser, url) {
  const context = await browser.newContext();
  context.setDefaultTimeout(WAIT_MS);
  const page = Object.assign(await context.newPage(), { errors: [] });
  page.on("pageerror", (error) => page.errors.push(error.stack));
  await page.goto(url);
  return page;
}

/** Returns the options that select a transport in Node.js 20, which has no WebSocket of its own. */
export const nodeOptions = (transport) => (transport === "websocket" ? { transport, WebSocket } : { transport });

/** Returns the application's name, its user, and a function that calls its methods. */
export async function startApp({ browser, site, Client }, { runtime, transport }, url, options) {
  const [name, user] = [`${runtime}, ${transport}`, `${options.user}-${runtime}-${transport}`];
  options = { ...options, user, site: site.url };
  if (runtime === "Node") {
    const app = new App(Client, { ...options, url, ...nodeOptions(transport) });
    return { name, user, transport, errors: [], call: async (method, ...args) => app[method](...args) };
  }
  const page = await openPage(browser, site.url);
  // The client takes the server's address from that of its module.
  await page.evaluate(
    async ([url, options]) => {
      const [{ Client }, { App }] = await Promise.all([import(`${url}/v1/client.js`), import("/app.mjs")]);
      globalThis.app = new App(Client, options);
    },
    [url, { ...options, transport }],
  );
  const call = (method, ...args) => page.evaluate(([method, args]) => globalThis.app[method](...args), [method, args]);
  return { name, user, transport, page, errors: page.errors, call };
}
