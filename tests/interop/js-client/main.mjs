// Runs the checks of the JavaScript client and of the guides that use it. The groups mostly wait, so they run side by side.
import { TRANSPORTS } from "./apps.mjs";
import { checkAckBatches, checkPrefetching, checkPublishBatches } from "./batching.mjs";
import { launch } from "./browser.mjs";
import { checkCalls, checkConsumers, checkLongHandler } from "./calls.mjs";
import { finish } from "./checks.mjs";
import { checkDeliveries } from "./deliveries.mjs";
import { checkEndings } from "./endings.mjs";
import { checkFallback } from "./fallback.mjs";
import { checkFaults, checkRenewal } from "./faults.mjs";
import { checkFrameworks } from "./frameworks.mjs";
import { checkIntegers } from "./integers.mjs";
import { checkJobCalls } from "./job_calls.mjs";
import { checkJobs, checkLongJob } from "./jobs.mjs";
import { checkLoading, checkWaking } from "./loading.mjs";
import { checkLogins } from "./logins.mjs";
import { checkLongOrderedHandler, checkOrdered } from "./ordered.mjs";
import { checkOrigins } from "./origins.mjs";
import { checkPackage, installPackage } from "./package.mjs";
import { checkPages, COOKIE } from "./pages.mjs";
import { checkReconnects } from "./reconnects.mjs";
import { checkReleased } from "./released.mjs";
import { checkRooms } from "./rooms.mjs";
import { ADMIN, LOGINS, Server } from "./server.mjs";
import { Site } from "./site.mjs";
import { checkSubscriptions, checkUnknownKey } from "./subscriptions.mjs";
import { checkTutorial } from "./tutorial.mjs";

const [home, root] = process.argv.slice(2);
// Each server stops at the exit.
process.setMaxListeners(20);
const site = await Site.open();
const settings = `
  [http]
  login_cookie = "${COOKIE}"
  allowed_origins = ["${site.url}"]

  [protocols.cloudevents]
  websocket_compression = true`;
const [{ Client }, server, browser] = await Promise.all([
  installPackage(home, root),
  new Server(`${home}/shared`, LOGINS + settings).start(),
  launch(["--host-resolver-rules=MAP localhost 127.0.0.1, MAP *.test 127.0.0.1"], ["--disable-back-forward-cache"]),
]);
const context = { home, root, site, server, browser, Client, admin: new Client({ url: server.url, token: ADMIN }) };

async function checkApi() {
  for (const transport of TRANSPORTS) {
    await checkSubscriptions(context, transport);
    await checkEndings(context, transport);
    await checkLoading(context, transport);
    await checkLogins(context, transport);
    await checkConsumers(context, transport);
    await checkIntegers(context, transport);
  }
  await checkCalls(context);
  await checkJobCalls(context);
  await checkPackage(context);
}

await Promise.all([
  checkFaults(context),
  ...TRANSPORTS.map((transport) => checkLongHandler(context, transport)),
  ...TRANSPORTS.map((transport) => checkLongJob(context, transport)),
  ...TRANSPORTS.map((transport) => checkLongOrderedHandler(context, transport)),
  ...TRANSPORTS.map((transport) => checkOrdered(context, transport)),
  ...TRANSPORTS.map((transport) => checkJobs(context, transport)),
  ...TRANSPORTS.map((transport) => checkUnknownKey(context, transport)),
  ...TRANSPORTS.map((transport) => checkRooms(context, transport)),
  ...TRANSPORTS.map((transport) => checkWaking(context, transport)),
  ...TRANSPORTS.map((transport) => checkAckBatches(context, transport)),
  checkApi(),
  checkPublishBatches(context),
  checkReleased(context),
  checkFallback(context),
  checkPages(context),
  checkOrigins(context),
  checkReconnects(context),
  checkFrameworks(context),
  checkTutorial(context),
  checkDeliveries(context),
]);
// A renewal has a deadline in real time, which Chromium can miss while it runs the pages of all other groups.
await checkRenewal(context);
// A client prefetches only while its handlers are fast, which the other groups would prevent in this process.
await checkPrefetching(context);
await browser.close();
finish();
