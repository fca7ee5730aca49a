// Runs the console's checks against one server, in Chromium from the system.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { checkAccess } from "./access.mjs";
import { checkActions } from "./actions.mjs";
import { Console, launch } from "./browser.mjs";
import { finish } from "./checks.mjs";
import { Clients } from "./clients.mjs";
import { checkCluster } from "./cluster.mjs";
import { checkDefinitions, checkFirstImport } from "./definitions.mjs";
import { checkFigures } from "./figures.mjs";
import { checkFirstStart } from "./first-start.mjs";
import { createObjects } from "./fixture.mjs";
import { checkFlow } from "./flow.mjs";
import { checkForms } from "./forms.mjs";
import { check } from "./harness.mjs";
import { checkHelp } from "./help.mjs";
import { checkJobs } from "./jobs.mjs";
import { checkKeyboard } from "./keyboard.mjs";
import { checkManual } from "./manual.mjs";
import { checkNumbers } from "./numbers.mjs";
import { checkPages } from "./pages.mjs";
import { checkPlayground } from "./playground.mjs";
import { checkProblems } from "./problems.mjs";
import { checkScale } from "./scale.mjs";
import { checkScopes } from "./scopes.mjs";
import { ADMIN, Server, TOKEN } from "./server.mjs";
import { checkSessions } from "./sessions.mjs";
import { checkStaleActions } from "./stale.mjs";
import { checkStuckConsumer, checkTasks } from "./tasks.mjs";
import { checkVerdicts } from "./verdicts.mjs";
import { checkWebApp } from "./web-app.mjs";

const [home, web] = process.argv.slice(2);
const server = new Server(home);
await server.start();
const clients = new Clients(server.url, TOKEN, server);

await check("the committed bundle matches its source", async () => {
  execFileSync("sh", [`${web}/console/build`, `${home}/bundle`]);
  for (const file of ["app.js", "manual.js", "style.css"]) {
    const isCurrent = fs
      .readFileSync(`${web}/static/${file}`)
      .equals(fs.readFileSync(`${home}/bundle/${file}`));
    assert.ok(isCurrent, `web/static/${file} is out of date: run web/console/build`);
  }
});

await check("the page's policy allows nothing inline and nothing from other hosts", async () => {
  const policy = (await fetch(server.url)).headers.get("content-security-policy");
  assert.match(policy, /^default-src 'self';.*require-trusted-types-for 'script'/);
  assert.doesNotMatch(policy, /unsafe|\*|:/);
});

const browser = await launch();
const ui = await Console.open(browser, server.url, ADMIN);
await checkTasks(ui, clients);
await checkActions(ui, clients);
await checkScopes(ui, clients);
const pages = await createObjects(clients);
await checkPages(ui, clients, pages);
await checkHelp(ui, pages);
await checkManual(browser, server.url, `${web}/..`);
await checkSessions(ui, clients);
await checkFlow(ui);
await checkFigures(ui, clients);
await checkJobs(ui, clients);
await checkDefinitions(ui, clients);
await checkFirstImport(browser, home);
await checkAccess(browser, clients, pages);
await checkNumbers(ui, clients);
await checkWebApp(browser, clients);
await checkProblems(ui, clients);
// These have their own servers, and mostly wait.
const separate = Promise.all([
  checkFirstStart(browser, home),
  checkCluster(browser, home, `${web}/../docs/operations/proxies.md`),
]);
await checkVerdicts(ui, clients);
await checkStaleActions(ui, clients);
await checkForms(browser, ui, clients);
await checkKeyboard(browser, clients);
await separate;

const tokenUi = await Console.open(browser, server.url, { token: TOKEN });
await checkPlayground(tokenUi, clients, server);
await check("the playground caused no error and contacted no other host", () => tokenUi.close());

await checkStuckConsumer(ui, clients, 10_000);
await checkScale(ui);
await check("the console caused no error and contacted no other host", () => ui.close());
await browser.close();
finish();
