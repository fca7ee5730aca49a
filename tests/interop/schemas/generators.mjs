// Sets schemas from Pydantic, Zod and TypeBox with the settings of docs/guides/schemas.md. The server must accept each
// value that the schema's own model accepts, and refuse one that the model refuses.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { Type as Type0 } from "@sinclair/typebox";
import { Value as Value0 } from "@sinclair/typebox/value";
import Type1 from "typebox";
import Value1 from "typebox/value";
import { z } from "zod";
import { base, check, finish } from "./checks.mjs";
import { typeBoxCases } from "./typebox-cases.mjs";
import { ZOD } from "./zod-cases.mjs";

async function send(method, path, body) {
  const response = await fetch(base + path, { method, body, headers: { "content-type": "application/json" } });
  return { status: response.status, reply: await response.json() };
}

/** The values are JSON texts of messages whose member `value` has the type under test. */
async function compare({ schema, valid, invalid, pointer = "" }) {
  const settings = JSON.stringify({ pattern: "messages", schema, check_formats: false });
  const stored = await send("PUT", "/admin/v1/schemas/message", settings);
  assert.ok(stored.status < 300, `${stored.reply.detail}: ${settings}`);
  assert.equal(stored.reply.warnings, undefined);
  const publish = (text) => send("POST", "/v1/topics/messages/events", text);
  for (const text of valid) {
    const { status, reply } = await publish(text);
    assert.equal(status, 202, `${text}: ${reply.detail}: ${settings}`);
  }
  const { status, reply } = await publish(invalid);
  assert.equal(status, 400, `${invalid} is accepted: ${settings}`);
  assert.ok(reply.detail.includes(`at '/value${pointer}'`), reply.detail);
}

/** `generate` returns the schema of a message for a type, and the model's own test of such a message. */
async function checkRows(generator, rows, generate) {
  for (const [name, type, values, wrong, pointer] of rows) {
    await check(`${generator}: ${name}`, () => {
      const { schema, accepts } = generate(type);
      for (const value of values) assert.ok(accepts({ value }), `the model refuses ${JSON.stringify(value)}`);
      assert.ok(!accepts({ value: wrong }), "the model accepts the invalid value");
      const text = (value) => JSON.stringify({ value });
      return compare({ schema, valid: values.map(text), invalid: text(wrong), pointer });
    });
  }
}

for (const row of JSON.parse(readFileSync(new URL("pydantic.json", import.meta.url), "utf8"))) {
  await check(`Pydantic: ${row.name}`, () => compare(row));
}
await checkRows("Zod", ZOD, (type) => {
  const model = z.object({ value: type });
  return { schema: z.toJSONSchema(model, { io: "input" }), accepts: (message) => model.safeParse(message).success };
});
for (const [name, Type, Value] of [
  ["TypeBox 0.34", Type0, Value0],
  ["TypeBox 1", Type1, Value1],
]) {
  await checkRows(name, typeBoxCases(Type), (type) => {
    const schema = Type.Object({ value: type });
    return { schema, accepts: (message) => Value.Check(schema, message) };
  });
}
finish();
