// The web application: serves the page, and the tasks that it loads. It has no login.
import { readFileSync } from "node:fs";
import http from "node:http";
import pg from "pg";

const { FRAMEGATE_URL = "http://127.0.0.1:8080", PORT = "3000" } = process.env;
const page = readFileSync(new URL("index.html", import.meta.url), "utf8").replace("http://127.0.0.1:8080", FRAMEGATE_URL);
const db = new pg.Pool();

const server = http.createServer(async (request, response) => {
  const send = (status, type, body) =>
    response.writeHead(status, { "content-type": `${type}; charset=utf-8`, "cache-control": "no-store" }).end(body);
  if (request.url === "/") return send(200, "text/html", page);
  if (request.url !== "/api/tasks") return send(404, "text/plain", "Not found.");
  try {
    const { rows } = await db.query("SELECT id, title, version FROM tasks");
    send(200, "application/json", JSON.stringify(rows));
  } catch (error) {
    console.error(error.message);
    send(503, "text/plain", "The database is not available.");
  }
});
server.listen(Number(PORT), "127.0.0.1", () => console.log(`Open http://127.0.0.1:${server.address().port}/`));
