// The served manual, without a login: its links, layout and search.
/* global document, innerWidth, location */
import assert from "node:assert/strict";
import fs from "node:fs";
import { Console, DESKTOP, PHONE } from "./browser.mjs";
import { MARKUP } from "./fixture.mjs";
import { check, eventually, WAIT_MS } from "./harness.mjs";
import { expectManual } from "./help.mjs";
import { assertAccessible, screenshot } from "./pages.mjs";
import { QUESTIONS } from "./questions.mjs";

const WIDTHS = { desktop: DESKTOP, phone: PHONE };

/** @type {(ui: Console) => import("playwright-core").Locator} */
const results = (ui) => ui.main.getByRole("list", { name: "Results" }).getByRole("link");

/** @type {(link: string) => string} */
const pathOf = (link) => link.replace(/^#\/|\?.*/g, "");

/** @type {(ui: Console, query: string) => Promise<void>} */
async function search(ui, query) {
  await ui.page.getByRole("searchbox", { name: "Search the manual" }).fill(query);
  await ui.heading(`Results for “${query}”`).waitFor();
  await ui.main.locator("[data-state=loading]").waitFor({ state: "detached" });
}

/** @type {(ui: Console, query: string) => Promise<string[]>} */
async function firstThreePages(ui, query) {
  await search(ui, query);
  const links = await results(ui).evaluateAll((all) => all.map((link) => link.getAttribute("href")));
  return links.slice(0, 3).map(pathOf);
}

/** Runs in the browser. Opens a page, and returns what it shows. @param {[string, number]} pathAndWait */
async function readPage([path, waitMs]) {
  const deadline = Date.now() + waitMs;
  const previous = document.querySelector("article");
  location.hash = `#/${path}`;
  while (previous.isConnected) {
    if (Date.now() > deadline) throw new Error(`${path} did not open`);
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
  const all = (selector) => [...document.querySelectorAll(selector)];
  await Promise.allSettled(all("article img").map((picture) => picture.decode()));
  const prose = document.querySelector("article").cloneNode(true);
  for (const code of prose.querySelectorAll("pre, code")) code.remove();
  return {
    title: document.querySelector("h1").textContent,
    ids: all("article [id]").map((heading) => heading.id),
    links: all("article a, nav a").map((link) => link.getAttribute("href")),
    sources: all("[data-source]").map((reference) => reference.dataset.source),
    failedPictures: all("article img").flatMap((picture) => (picture.naturalWidth > 0 ? [] : picture.src)),
    markup: prose.textContent.match(/\]\(|\*\*|&#?\w+;|<\/\w+>|<!--|\|-{3}/g) ?? [],
    isTooWide: document.documentElement.scrollWidth > innerWidth,
  };
}

/** @type {(ui: Console, repository: string) => Promise<void>} */
async function checkEveryPage(ui, repository) {
  const pages = new Map();
  const problems = (find) => [...pages].flatMap(([path, page]) => find(page).map((it) => `${path}: ${it}`));

  await check("every page of the manual renders its Markdown and pictures, and fits a phone", async () => {
    await ui.page.setViewportSize(PHONE);
    // A set also visits what is added while it is iterated.
    const paths = new Set(["README.md", "docs/README.md"]);
    for (const path of paths) {
      pages.set(path, await ui.page.evaluate(readPage, [path, WAIT_MS]));
      for (const link of pages.get(path).links) if (link.startsWith("#/")) paths.add(pathOf(link));
    }
    for (const page of fs.readdirSync(`${repository}/docs`, { recursive: true })) {
      if (/^(?!examples).*\.md$/.test(page)) assert.ok(pages.has(`docs/${page}`), `no link leads to ${page}`);
    }
    const faults = (page) => [
      ...page.markup,
      ...page.failedPictures,
      ...(page.isTooWide ? ["too wide"] : []),
    ];
    assert.deepEqual(problems(faults), []);
  });

  await check("every link in the manual leads to a page, a heading or a file", async () => {
    const links = new Set([...pages.values()].flatMap((page) => page.links));
    assert.ok(links.has("docs/examples/json_client.py"));
    const broken = new Set();
    for (const link of links) {
      if (link.startsWith("#/")) {
        const { title, ids } = pages.get(pathOf(link));
        const section = new URLSearchParams(link.split("?")[1]).get("section");
        if (title === "Unknown page" || (section && !ids.includes(`section-${section}`))) broken.add(link);
      } else if (!/^(https?|mailto):/.test(link)) {
        const response = await fetch(`${ui.url}/console/manual/${link}`, { method: "HEAD" });
        if (!response.ok) broken.add(link);
      }
    }
    assert.deepEqual(
      problems((page) => page.links.filter((link) => broken.has(link))),
      [],
    );
  });

  await check("only links to existing source code are replaced by a path", async () => {
    const isSource = (path) =>
      fs.existsSync(`${repository}/${path}`) && !fs.existsSync(`${repository}/web/manual/${path}`);
    assert.ok(pages.get("docs/README.md").sources.includes("ARCHITECTURE.md"));
    assert.deepEqual(
      problems((page) => page.sources.filter((path) => !isSource(path))),
      [],
    );
  });
}

/** @param {Console} ui */
async function checkSearch(ui) {
  for (const [width, size] of Object.entries(WIDTHS)) {
    await check(`at ${width} width, each question has its page among the first three results`, async () => {
      await ui.page.setViewportSize(size);
      const missed = [];
      for (const [question, page] of Object.entries(QUESTIONS)) {
        const found = await firstThreePages(ui, question);
        if (!found.includes(`docs/${page}`)) missed.push(`${question}: ${found}`);
        const third = await results(ui).nth(2).boundingBox();
        assert.ok(third.y + third.height <= size.height, `${question}: the third result is off the screen`);
      }
      assert.deepEqual(missed, []);
      await assertAccessible(ui);
      await screenshot(ui, `manual-search-${width}`);
    });
  }

  await check("a result opens its section, and Back returns to the results", async () => {
    await search(ui, "haproxy");
    await results(ui).filter({ hasText: "Proxies and connections › HAProxy" }).click();
    const heading = ui.main.getByRole("heading", { name: "HAProxy", exact: true });
    const { y } = await heading.boundingBox();
    assert.ok(y > 50 && y < 200, `the heading is at ${y}`);
    await ui.page.goBack();
    await ui.heading("Results for “haproxy”").waitFor();
  });

  await check("a search finds a setting, a synonym, an unfinished word and a misspelt word", async () => {
    for (const [query, page] of [
      ["cache_bytes_max", "reference/configuration.md"],
      ["high availability", "operations/cluster.md"],
      ["mosqui", "guides/mosquitto.md"],
      ["opentelemtry", "operations/tracing.md"],
    ]) {
      assert.ok((await firstThreePages(ui, query)).includes(`docs/${page}`), query);
    }
  });

  await check("search terms stay text, and are cut at 200 characters", async () => {
    for (const query of [MARKUP, "(.*[", "constructor __proto__"]) {
      await search(ui, query);
      assert.equal(await ui.main.locator("img, script").count(), 0);
    }
    await ui.page.goto(`${ui.url}/console/manual/#/?search=${"z".repeat(5000)}`);
    await ui.heading(`Results for “${"z".repeat(200)}”`).waitFor();
    await ui.expectText("No page matches");
  });
}

/** @param {Console} ui */
async function checkAppearance(ui) {
  await check("on a phone, the manual's menu leads to a page", async () => {
    await ui.page.setViewportSize(PHONE);
    await ui.page.getByRole("button", { name: "Menu" }).click();
    await ui.link("Work queues", ui.dialog).click();
    await ui.heading("Work queues").waitFor();
    await ui.dialog.waitFor({ state: "detached" });
  });

  await check("the manual is accessible in both themes and at both widths", async () => {
    for (const theme of ["dark", "light"]) {
      await ui.page.getByRole("button", { name: `Use the ${theme} theme` }).click();
      await eventually(async () =>
        assert.equal(await ui.page.locator("html").getAttribute("data-theme"), theme),
      );
      for (const [width, size] of Object.entries(WIDTHS)) {
        await ui.page.setViewportSize(size);
        await assertAccessible(ui);
        await screenshot(ui, `manual-${theme}-${width}`);
      }
    }
  });
}

/** @type {(browser: import("playwright-core").Browser, url: string, repository: string) => Promise<void>} */
export async function checkManual(browser, url, repository) {
  const ui = await Console.open(browser, url);
  await check("the login page leads to the manual", () =>
    expectManual(ui.link("Manual: Logging in"), "Logging in"),
  );
  await ui.page.goto(`${url}/console/manual`);
  await ui.heading("The framegate manual").waitFor();
  await checkEveryPage(ui, repository);
  await checkSearch(ui);
  await checkAppearance(ui);
  await check("the manual caused no error and contacted no other host", () => ui.close());
}
