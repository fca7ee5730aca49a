// Drives the console in Chromium by roles and labels, as a user would.
/* global document, location */
import assert from "node:assert/strict";
import { chromium } from "playwright-core";
import { eventually, WAIT_MS } from "./harness.mjs";

/** @typedef {import("playwright-core").Browser} Browser */
/** @typedef {import("playwright-core").Locator} Locator */
/** @typedef {{user: string, password: string} | {token: string}} Credentials */

export const DESKTOP = { width: 1280, height: 900 };
export const PHONE = { width: 360, height: 740 };

/** @type {(args?: string[], ignoreDefaultArgs?: string[]) => Promise<import("playwright-core").Browser>} */
export const launch = (args = [], ignoreDefaultArgs = []) =>
  chromium.launch({
    executablePath: "/usr/bin/chromium",
    args: ["--no-sandbox", "--disable-gpu", "--no-proxy-server", ...args],
    ignoreDefaultArgs,
  });

export class Console {
  /** Uncaught errors, policy violations, native dialogs and requests to other places. @type {string[]} */
  complaints = [];

  /**
   * @param {import("playwright-core").Page} page
   * @param {string} url The console's URL, without the final slash.
   */
  constructor(page, url) {
    this.page = page;
    this.url = url;
    this.main = page.locator("main");
    this.dialog = page.getByRole("dialog");
    page.on("pageerror", (error) => this.complaints.push(`uncaught: ${error.stack}`));
    page.on("dialog", (dialog) => (this.complaints.push(`dialog: ${dialog.message()}`), dialog.dismiss()));
    page.on("request", (request) => request.url().startsWith(url) || this.complaints.push(request.url()));
    page.on("console", (message) => {
      // The browser logs every failed request, and the tests provoke many.
      const isNetwork = /^(Failed to load resource|WebSocket connection to)/.test(message.text());
      if (["error", "warning"].includes(message.type()) && !isNetwork) this.complaints.push(message.text());
    });
  }

  /**
   * Opens the console in a new browser profile.
   * @type {(browser: Browser, url: string, login?: Credentials) => Promise<Console>}
   */
  static async open(browser, url, login) {
    const context = await browser.newContext({
      ignoreHTTPSErrors: true,
      viewport: DESKTOP,
      reducedMotion: "reduce",
    });
    context.setDefaultTimeout(WAIT_MS);
    const ui = new Console(await context.newPage(), url);
    await ui.page.goto(url);
    if (login) {
      await ui.submitLogin(login);
      await ui.page.getByLabel("Vhost").waitFor();
    }
    return ui;
  }

  async close() {
    await this.page.context().close();
    assert.deepEqual(this.complaints, []);
  }

  /** @param {Credentials} login */
  async submitLogin(login) {
    if ("token" in login) {
      await this.button("Use a token instead").click();
      await this.fill({ Token: login.token });
    } else {
      await this.fill({ "User name": login.user, Password: login.password });
    }
    await this.button("Log in").click();
  }

  /**
   * Shows a page. It passes through another one, so that nothing of the previous page remains.
   * @param {string} path
   * @param {string} [state] A state that the page must reach, such as `error`.
   * @returns {Promise<string | undefined>} The text of that state.
   */
  go(path, state) {
    // Waiting inside the page saves several round trips, which add up over all pages and states.
    return this.page.evaluate(
      async ([hash, state, waitMs]) => {
        const deadline = Date.now() + waitMs;
        const until = async (condition) => {
          while (!condition()) {
            if (Date.now() > deadline) throw new Error(`${hash}: timed out waiting for ${condition}`);
            await new Promise((resolve) => setTimeout(resolve, 5));
          }
          return condition();
        };
        const isUnknown = () => document.querySelector("main h1")?.textContent === "Unknown page";
        location.hash = "#/nowhere";
        await until(isUnknown);
        location.hash = hash;
        await until(() => !isUnknown());
        return state && (await until(() => document.querySelector(`main [data-state=${state}]`))).textContent;
      },
      [`#/${path}`, state, WAIT_MS],
    );
  }

  /** Waits until every part of the page shows its data. */
  async loaded() {
    const pending = this.main.locator("[data-state]:not([data-state=empty])");
    await eventually(async () => assert.deepEqual(await pending.allTextContents(), []));
  }

  /** @type {(name: string) => Locator} */
  heading(name) {
    return this.main.getByRole("heading", { name, level: 1, exact: true });
  }

  /** @type {(name: string, within?: Locator) => Locator} */
  button(name, within = this.main) {
    return within.getByRole("button", { name, exact: true });
  }

  /** @type {(name: string, within?: Locator) => Locator} */
  link(name, within = this.main) {
    return within.getByRole("link", { name, exact: true });
  }

  /** @type {(title: string) => Locator} */
  card(title) {
    return this.main.getByRole("region", { name: title, exact: true });
  }

  /** @type {(table: string) => Locator} */
  rows(table) {
    return this.main.getByRole("table", { name: table, exact: true }).locator("tbody tr");
  }

  /** @param {string} section */
  async navigate(section) {
    await this.link(section, this.page.getByRole("navigation", { name: "Main" })).click();
    await this.heading(section).waitFor();
  }

  /** @type {(fields: Record<string, string>, within?: Locator) => Promise<void>} */
  async fill(fields, within = this.main) {
    for (const [label, value] of Object.entries(fields)) {
      const control = within.getByLabel(label, { exact: true });
      const isSelect = await control.evaluate((element) => element.tagName === "SELECT");
      await (isSelect ? control.selectOption(value) : control.fill(value));
    }
  }

  /**
   * Clicks a button, fills in its dialog, submits it and waits for it to succeed. A name never selects the button of
   * a table row, which may appear at any time; pass a locator for that.
   * @type {(button: string | Locator, fields?: Record<string, string>) => Promise<void>}
   */
  async act(button, fields = {}) {
    await this.begin(button, fields);
    await this.submit();
  }

  /**
   * Opens a dialog and fills it in.
   * @type {(button: string | Locator, fields?: Record<string, string>) => Promise<void>}
   */
  async begin(button, fields = {}) {
    const outsideRows = this.page.locator("button:not(td *)");
    await (typeof button === "string" ? this.button(button).and(outsideRows) : button).click();
    await this.dialog.waitFor();
    await this.fill(fields, this.dialog);
  }

  /**
   * Submits the open dialog, expects it to fail, and closes it.
   * @param {RegExp} error
   */
  async expectRefusal(error) {
    await assert.rejects(this.submit(), error);
    await this.button("Cancel", this.dialog).click();
  }

  /** Submits the open dialog, and waits for it to succeed. */
  async submit() {
    await this.dialog.getByRole("button").last().click();
    const errors = await eventually(async () => {
      const shown = await this.dialog.getByRole("alert").allInnerTexts();
      assert.ok(shown.length > 0 || (await this.dialog.count()) === 0, "the dialog is still open");
      return shown;
    });
    assert.deepEqual(errors, []);
  }

  /** @type {(label: string, value: string, within?: Locator) => Promise<void>} */
  expectValue(label, value, within = this.main) {
    const definition = within.locator(`dt:text-is(${JSON.stringify(label)}) + dd`);
    return eventually(async () => assert.deepEqual(await definition.allInnerTexts(), [value]));
  }

  /**
   * Waits until a table has a row with these cells, by column.
   * @type {(table: string, cells: Record<string, string>) => Promise<void>}
   */
  expectRow(table, cells) {
    return eventually(async () => {
      const rows = await this.rows(table).evaluateAll((all) =>
        all.map((row) => {
          const titles = row.closest("table").tHead.rows[0].cells;
          return Object.fromEntries(
            [...row.cells].map((cell, n) => [titles[n].textContent, cell.innerText.trim()]),
          );
        }),
      );
      const matches = (row) => Object.entries(cells).every(([title, value]) => row[title] === value);
      assert.ok(rows.some(matches), `${table} lacks ${JSON.stringify(cells)}: ${JSON.stringify(rows)}`);
    });
  }

  /** @type {(text: string | RegExp, within?: Locator) => Promise<void>} */
  expectText(text, within = this.main) {
    return within.getByText(text).first().waitFor();
  }
}
