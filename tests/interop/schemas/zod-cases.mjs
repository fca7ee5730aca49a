// Zod's types. Each row has the name, the type, valid values, an invalid value and, optionally, the place that its
// refusal must name.
import { z } from "zod";

const paid = z.object({ kind: z.literal("paid"), total: z.number() });
const sent = z.object({ kind: z.enum(["sent", "resent"]), at: z.iso.time() });
const tree = z.object({
  name: z.string(),
  get children() {
    return z.array(tree).optional();
  },
});
const PAID = { kind: "paid", total: 9 };

export const ZOD = [
  ["int", z.int().gt(-5), [0, Number.MAX_SAFE_INTEGER], -5],
  ["multipleOf", z.number().multipleOf(0.01), [1, 0.07, 19.99], 0.001],
  ["string", z.string().max(2), ["", "ö"], "abc"],
  ["regex", z.string().regex(/^(?=.*\d)[\w-]+$/), ["a-1"], "a"],
  ["affixes", z.string().startsWith("a.").endsWith("/z"), ["a.b/z"], "ab/z"],
  ["template", z.templateLiteral([z.number(), "px"]), ["1.5px"], "px"],
  ["url", z.url(), ["https://example.com/wiki/Köln", "https://example.com/a?ids[]=1"], 1],
  ["email", z.email(), ["ada+news@example.com"], "ada"],
  ["hostname", z.hostname(), ["example.com", "example.com."], "a b"],
  ["uuid", z.uuid(), ["0e9f6a1c-7c1d-4f0b-9a55-3f2d1b6c8e70"], "0e9f"],
  ["ulid", z.ulid(), ["01HZX3Y5Q8K2M4N6P7R9S0T1V2"], "01"],
  ["emoji", z.emoji(), ["😀"], "a"],
  ["base64", z.base64(), ["", "aGk="], "a"],
  ["ipv4", z.ipv4(), ["192.0.2.1"], "192.0.2"],
  ["ipv6", z.ipv6(), ["2001:db8::1"], "2001"],
  ["date", z.iso.date(), ["2024-02-29"], "2026-02-29"],
  ["time", z.iso.time(), ["09:30", "09:30:00.5"], "25:00"],
  ["datetime", z.iso.datetime({ local: true }), ["2026-02-28T09:30:00", "2026-02-28T09:30:00Z"], "2026"],
  ["duration", z.iso.duration(), ["PT1H5S", "PT0.5S", "P2W"], "1h"],
  ["enum", z.enum(["red", "blue"]), ["red"], "green"],
  ["nullable", paid.nullable(), [null, PAID], { kind: "paid" }],
  ["extra member", paid, [{ ...PAID, note: "a" }], {}],
  ["strict object", paid.strict(), [PAID], { ...PAID, note: "a" }],
  ["default", z.object({ count: z.number().default(1) }), [{}, { count: 2 }], { count: "a" }, "/count"],
  ["transform", z.string().transform((text) => text.length), ["a"], 1],
  ["tuple", z.tuple([z.string(), z.number()]), [["a", 1]], ["a", "b"], "/1"],
  ["tuple with a rest", z.tuple([z.string()], z.number()), [["a"], ["a", 1, 2]], ["a", "b"], "/1"],
  ["record", z.record(z.string(), z.number()), [{}, { a: 1 }], { a: "b" }, "/a"],
  ["intersection", z.intersection(paid, z.object({ note: z.string() })), [{ ...PAID, note: "a" }], PAID],
  ["metadata", z.string().meta({ id: "Name", title: "Name", examples: ["a"] }).readonly(), ["a"], 1],
  ["recursion", tree, [{ name: "a", children: [{ name: "b" }] }], { name: "a", children: [{}] }, "/children/0"],
  ["union", z.union([z.string(), paid]), ["a", PAID], 1],
  [
    "tagged union",
    z.discriminatedUnion("kind", [paid, sent]),
    [PAID, { kind: "resent", at: "09:30" }],
    { kind: "paid", total: "9" },
    "/total",
  ],
];
