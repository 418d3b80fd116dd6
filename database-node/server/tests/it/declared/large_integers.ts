import { createBigIntClient, createClient } from "./MODULE.js";

const [client, exact] = [createClient({ url: "SERVER" }), createBigIntClient({ url: "SERVER" })];

function equal(actual: unknown, expected: unknown) {
  if (actual !== expected) throw new Error(`${actual} is not ${expected}`);
}

async function refused(call: Promise<unknown>, start: string) {
  const error = await call.catch((error) => error);
  equal(error instanceof RangeError && error.message.slice(0, start.length), start);
}

await refused(client.add({ count: 2 ** 53 }), "params.count is 9007199254740992");
await refused(exact.add({ more: { list: [-(2 ** 60)] } }), "params.more.list is -1152921504606847000");
await refused(client.find({ counts: [2 ** 53] }), "params.counts is");
await refused(client.add({ mass: Number.NaN }), "params.mass is NaN");

const text = 'a\\" 9007199254740993 \\';
await client.add({ count: 2 ** 53 - 1, mass: 1e17, more: { text, at: new Date(0), gone: undefined, far: 1e300 } });
const [safe] = (await client.find({ counts: [2 ** 53 - 1] })).items;
equal(safe?.count, 2 ** 53 - 1);
equal(safe?.mass, 1e17);
equal(safe?.more?.text, text);
equal(safe?.more?.at, "1970-01-01T00:00:00.000Z");
equal(safe?.more?.far, 1e300);

for (const count of [9007199254740993n, -(2n ** 63n), 2n ** 63n - 1n]) {
  await exact.add({ count });
  const [item] = (await exact.find({ counts: [count] })).items;
  // @ts-expect-error
  const read: number | null | undefined = item?.count;
  equal(read, count);
}

await exact.add({ count: 1, more: { list: [9007199254740993n] } });
await refused(client.find({ counts: [1] }), "items.more.list is 9007199254740993");
equal(String((await exact.find({ counts: [1] })).items[0]?.more?.list), "9007199254740993");

const keys: (string | null)[] = [];
const lossy = createClient({
  url: "SERVER",
  fetch: async (url, init) => {
    const response = await fetch(url, init);
    if (keys.push(new Headers(init?.headers).get("Idempotency-Key")) > 1) return response;
    return new Response(JSON.stringify({ type: "problems/unknown-outcome" }), { status: 500 });
  },
});
const stored = async () => (await client.find({ counts: [7] })).items.length;
const before = await stored();
await lossy.add({ count: 7 });
equal(keys.length, 2);
equal(keys[0], keys[1]);
equal(await stored(), before + 1);
