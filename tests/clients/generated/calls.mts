// Calls the entity of tests/entities/echo.rs through openapi-fetch, with the types that openapi-typescript has written.

import assert from "node:assert/strict";
import createClient from "openapi-fetch";
import type { paths } from "./api.mjs";

const client = createClient<paths>({ baseUrl: process.argv[2] });
const path = { key: "a/é b" };

function replied(answer: { data?: unknown; error?: unknown }, expected: unknown[]): void {
  assert.deepEqual(answer.error ?? answer.data, expected);
}

for (const text of ["123", "null", "true", "", " a&b=c+%é", '"quoted"', "[1]", "{}"]) {
  const plain = { text, number: -5, real: 0.5, flag: true, colour: "red", maybe: text } as const;
  replied(await client.GET("/echoes/{key}/plain", { params: { path, query: plain } }), Object.values(plain));

  for (const tags of [[], [text], [text, "b"]]) {
    const query = { tags, text, maybe: text, numbers: [7], colours: ["green" as const] };
    replied(await client.GET("/echoes/{key}/lists", { params: { path, query } }), Object.values(query));
  }
}

const filter = { name: "1", most: null };
// The program has two types named Shape, so the route says which one is meant.
type Written = NonNullable<paths["/echoes/{key}/write"]["post"]["requestBody"]>["content"]["application/json"];
const shapes: Written["shapes"] = [{ kind: "circle", radius: 1.5 }, { kind: "label", text: "null" }];
const [counts, opaque] = [{ a: 1 }, { level: 2 }];
const json = JSON.stringify;
const query = { filter: json(filter), shapes: json(shapes), counts: json(counts), opaque: json(opaque) };
replied(await client.GET("/echoes/{key}/nested", { params: { path, query } }), [filter, shapes, counts, opaque]);

const pair: [number, string] = [1, "2"];
const body = { text: "123", tags: ["null"], colour: "red" as const, filter, shapes, counts, pair, any: [null], opaque, maybe: 7 };
replied(await client.POST("/echoes/{key}/write", { params: { path }, body }), Object.values(body));

const found = await client.POST("/echoes/{key}/filter", { params: { path }, body: { name: "x" } });
assert.equal(found.data?.name, "x");
console.log("the TypeScript client works");
