// TypeBox's types, in rows like those of zod-cases.mjs.

/** Returns the rows for the `Type` of TypeBox 0.34 or 1. */
export function typeBoxCases(Type) {
  const paid = Type.Object({ kind: Type.Literal("paid"), total: Type.Number() });
  const pair = Type.Tuple([Type.String(), Type.Number()]);
  const sent = Type.Object({ kind: Type.Literal("sent"), parcel: pair });
  const node = (self) => Type.Object({ name: Type.String(), pair: Type.Optional(pair), children: Type.Array(self) });
  const tree = Type.Cyclic ? Type.Cyclic({ Tree: node(Type.Ref("Tree")) }, "Tree") : Type.Recursive(node);
  const leaf = { name: "b", pair: ["a", 1], children: [] };
  const closed = Type.Intersect([paid, Type.Object({ pair })], { unevaluatedProperties: false });
  const PAID = { kind: "paid", total: 9 };
  return [
    ["integer", Type.Integer({ exclusiveMinimum: -5, description: "A count" }), [0, 2 ** 53], -5],
    ["string", Type.String({ maxLength: 2 }), ["", "ö"], "abc"],
    ["pattern", Type.String({ pattern: "^[A-Z]{2}-\\d+$" }), ["DE-1"], "de-1"],
    ["template", Type.TemplateLiteral([Type.Number(), Type.Literal("px")]), ["12px"], "px"],
    ["enum", Type.Enum({ Red: "red", Blue: "blue" }), ["red"], "green"],
    ["keys", Type.KeyOf(paid), ["total"], "other"],
    ["nullable", Type.Union([paid, Type.Null()]), [null, PAID], { kind: "paid" }],
    ["array", Type.Array(Type.Unknown(), { uniqueItems: true }), [[], [1, "1"]], [1, 1]],
    ["tuple", pair, [["a", 1]], ["a", "b"], "/1"],
    ["long tuple", pair, [["a", 1]], ["a", 1, 2]],
    ["record", Type.Record(Type.Integer(), pair), [{}, { 1: ["a", 1] }], { 1: [] }, "/1"],
    ["partial", Type.Partial(paid), [{}, { ...PAID, note: "a" }], { total: "9" }, "/total"],
    ["closed intersection", closed, [{ ...PAID, pair: ["a", 1] }], { ...PAID, pair: ["a", 1], note: "a" }],
    ["recursion", tree, [{ name: "a", children: [leaf] }], { name: "a", children: [{}] }, "/children/0"],
    [
      "tagged union",
      Type.Union([paid, sent]),
      [PAID, { kind: "sent", parcel: ["a", 1] }],
      { kind: "paid", total: "9" },
      "/total",
    ],
  ];
}
