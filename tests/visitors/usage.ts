// What the generated types must accept, and what they must refuse.

import { connect, type Int64, type types } from "./clubs/client.js";

const club = connect("https://example.org", () => "token").clubs("a");
export const count: Int64 = await club.say({ text: "hi" });
export const [, , float, shape, map] = await club.echo({ sample: [2n ** 63n, -1, 0.5, { kind: "Tree", children: [] }, { a: 1 }] });
export const sum: number = float + map["a"];
export const flag: boolean = shape?.kind === "Tree" && shape["odd name"];

const even = await club.even.try();
export const declined: types.Shape | null = even.ok ? null : even.error;
club.events(([, text], id) => text.repeat(id));
club.who.watch({}, ([name]) => name?.trim());

// @ts-expect-error: an argument is missing
club.say();
// @ts-expect-error: it takes none
club.join({ text: "" });
// @ts-expect-error: it has another type
club.say({ text: 1 });
// @ts-expect-error: it may be too large for a number
export const rounded: number = await club.count();
// @ts-expect-error: the method has no `allow`
club.remove({ member: "ann" });
// @ts-expect-error: a write cannot be watched
club.say.watch({ text: "" }, () => {});
// @ts-expect-error: there is no such variant
export const square: types.Shape = { kind: "Square" };
