// @ts-check
// Serves each customer a page with the deliveries of its webhook, and a button that sends an event again.
import http from "node:http";

const { FRAMEGATE_URL = "http://127.0.0.1:8080", FRAMEGATE_TOKEN = "", PORT = "3000" } = process.env;

/**
 * Replace this with your own session lookup. Here, a login proxy in front of this server names the customer.
 * @type {(request: http.IncomingMessage) => string | undefined}
 */
const customerOf = (request) => String(request.headers["x-customer"] ?? "").match(/^[\w-]+$/)?.[0];

/** @type {(method: string, path: string) => Promise<Response>} */
const framegate = (method, path) =>
  fetch(FRAMEGATE_URL + path, {
    method,
    headers: FRAMEGATE_TOKEN ? { authorization: `Bearer ${FRAMEGATE_TOKEN}` } : {},
  });

/**
 * A response is text from the customer's server, so every value is escaped.
 * @type {(value: unknown) => string}
 */
const escape = (value) => String(value ?? "").replace(/[&<>"']/g, (char) => `&#${char.charCodeAt(0)};`);

/** @type {(attempt: Record<string, unknown>) => string} */
function row({ time, eventId, outcome, status, error, response, reason, ref }) {
  const cells = [time, eventId, outcome, status ?? error ?? reason, response].map((value) => `<td>${escape(value)}`);
  const button = `<form method="post" action="resend?ref=${escape(ref)}"><button>Send again</button></form>`;
  return `<tr>${cells.join("")}<td>${ref === undefined ? "" : button}`;
}

/** @type {(customer: string, response: http.ServerResponse) => Promise<unknown>} */
async function showPage(customer, response) {
  const history = await framegate("GET", `/v1/topics/attempts.${customer}/history?from=latest&reverse=true`);
  // The topic exists from the first attempt on.
  if (!history.ok && history.status !== 404) throw new Error(await history.text());
  const attempts = /** @type {{data: Record<string, unknown>}[]} */ (history.ok ? await history.json() : []);
  return response.writeHead(200, { "content-type": "text/html; charset=utf-8" }).end(`<!doctype html>
    <html lang="en"><title>Deliveries</title><h1>Deliveries</h1>
    <table cellpadding="6"><thead><tr><th>Time<th>Event<th>Outcome<th>Status<th>Response<th>Action</thead>
    ${attempts.map(({ data }) => row(data)).join("")}</table>`);
}

/** @type {(customer: string, ref: string, response: http.ServerResponse) => Promise<unknown>} */
async function resend(customer, ref, response) {
  // The webhook's id comes from the login, and a ref can only name an event of that webhook.
  const result = await framegate("POST", `/v1/subscriptions/${customer}/resend?ref=${encodeURIComponent(ref)}`);
  if (result.ok) return response.writeHead(303, { location: "./" }).end();
  return response.writeHead(result.status, { "content-type": "text/plain" }).end("The event cannot be sent again.");
}

const server = http.createServer((request, response) => {
  const customer = customerOf(request);
  const [path, query] = (request.url ?? "").split("?");
  const isResend = request.method === "POST" && path === "/resend";
  // Another site must not press the button for the customer.
  if (!customer || (isResend && request.headers["sec-fetch-site"] !== "same-origin")) {
    return void response.writeHead(403).end();
  }
  const ref = new URLSearchParams(query).get("ref") ?? "";
  (isResend ? resend(customer, ref, response) : showPage(customer, response)).catch((error) => {
    console.error(error);
    response.writeHead(502).end();
  });
});
server.listen(Number(PORT), "127.0.0.1", () => {
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  console.log(`listening on http://127.0.0.1:${port}/`);
});
