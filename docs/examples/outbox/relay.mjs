// Publishes the rows of the table `outbox`, and deletes them once framegate has stored them.
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";

const { FRAMEGATE_URL = "http://127.0.0.1:8080", FRAMEGATE_TOKEN } = process.env;
const headers = { "content-type": "application/cloudevents-batch+json" };
if (FRAMEGATE_TOKEN) headers.authorization = `Bearer ${FRAMEGATE_TOKEN}`;

const db = new pg.Client();
await db.connect();
// A second relay waits here until the first one has ended.
await db.query("SELECT pg_advisory_lock(hashtext('outbox'))");

for (;;) {
  // The events stay text, because JavaScript would round large numbers.
  const { rows } = await db.query(`
    SELECT position, json_build_object('specversion', '1.0', 'source', '/outbox', 'id', id,
                                       'subject', topic, 'type', type, 'data', data)::text AS event
    FROM outbox WHERE error IS NULL ORDER BY position LIMIT 100`);
  if (rows.length === 0) {
    await sleep(100);
    continue;
  }
  const problem = await publish(rows.map((row) => row.event));
  if (!problem) {
    await db.query("DELETE FROM outbox WHERE position = ANY($1)", [rows.map((row) => row.position)]);
  } else if (problem.index !== undefined && !problem.retryable) {
    console.error(`setting event ${problem.id} aside: ${problem.detail}`);
    await db.query("UPDATE outbox SET error = $1 WHERE position = $2", [problem.detail, rows[problem.index].position]);
  } else {
    console.error(`trying again: ${problem.detail}`);
    await sleep(1000);
  }
}

/** Publishes all events or none. Returns a problem document unless they are certainly stored. */
async function publish(events) {
  try {
    const request = { method: "POST", headers, body: `[${events}]`, signal: AbortSignal.timeout(30_000) };
    const response = await fetch(`${FRAMEGATE_URL}/v1/events`, request);
    const reply = await response.json();
    return response.status === 202 ? undefined : { ...reply };
  } catch (error) {
    return { detail: error.message };
  }
}
