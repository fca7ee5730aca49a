// Reads /v1/asyncapi.json with AsyncAPI's own parser.
import assert from "node:assert/strict";
import { Parser } from "@asyncapi/parser";
import { base, check, event, publish } from "./checks.mjs";

const ORDER = {
  $schema: "https://json-schema.org/draft/2020-12/schema",
  $id: "urn:example:order",
  properties: {
    id: { $ref: "#/$defs/id" },
    price: { $ref: "#price" },
    customer: { $ref: "urn:example:customer" },
    parts: { type: "array", items: { $ref: "#" } },
  },
  $defs: {
    id: { type: "integer" },
    "net price": { $anchor: "price", type: "number" },
    customer: {
      $id: "urn:example:customer",
      discriminator: { propertyName: "id" },
      properties: { id: { $ref: "#/$defs/id" } },
      $defs: { id: { type: "string" } },
    },
  },
};
const SCHEMAS = [
  ["order v1/ü", "shop.*", ORDER],
  ["anything", "readings.#", true],
  ["positive", "readings.*", { $schema: "http://json-schema.org/draft-04/schema#", minimum: 0, exclusiveMinimum: true }],
];

async function parseDocument() {
  for (const [name, pattern, schema] of SCHEMAS) {
    const response = await fetch(`${base}/admin/v1/schemas/${encodeURIComponent(name)}`, {
      method: "PUT",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ pattern, schema }),
    });
    assert.equal(response.status, 201, await response.text());
  }
  for (const topic of ["shop.eu", "a/b ü", "{what}?"]) await publish(encodeURIComponent(topic), event(topic, {}));

  const { document, diagnostics } = await new Parser().parse(await (await fetch(`${base}/v1/asyncapi.json`)).text());
  const errorsAndWarnings = diagnostics.filter(({ severity }) => severity <= 1);
  assert.deepEqual(errorsAndWarnings, []);
  assert.equal(document.servers().get("amqp").protocol(), "amqp");
  const payload = (address) => {
    const channel = document.channels().find((candidate) => candidate.address() === address);
    return channel.messages()[0].payload();
  };
  for (const address of ["shop.eu", "shop.{word2}"]) {
    const { id, price, customer, parts } = payload(address).properties();
    const types = [id, price, customer.properties().id, parts.items().properties().id].map((schema) => schema.type());
    assert.deepEqual(types, ["integer", "number", "string", "integer"]);
  }
  assert.equal(payload("readings.{word2}").json().allOf.length, 1, "readings.# has only its own schema");
}

/** @type {() => Promise<void>} */
export function checkAsyncApi() {
  return check("AsyncAPI's parser accepts the document and resolves its schemas", parseDocument, 120);
}
