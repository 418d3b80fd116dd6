import assert from "node:assert/strict";
import { test } from "node:test";
import { type ClientOptions, createBigIntClient, createClient } from "../src/client";

const slug = { slug: "a" };
const problem = (status: number) => Response.json({}, { status });
const event = (name: string, json: string) => `: keep-alive\n\nevent: ${name}\ndata: ${json}\n\n`;

/** Arrives one byte at a time. */
function stream(...events: string[]) {
  const body = new ReadableStream({
    start(controller) {
      for (const byte of Buffer.from(events.join(""))) controller.enqueue(Uint8Array.of(byte));
      controller.close();
    },
  });
  return new Response(body, { headers: { "Content-Type": "text/event-stream" } });
}

/** A null stands for a network error. */
function mock(...responses: (Response | null)[]) {
  const requests: Headers[] = [];
  const options: ClientOptions = {
    url: "",
    fetch: async (_, init) => {
      requests.push(new Headers(init?.headers));
      return responses.shift() ?? Promise.reject(new TypeError("fetch failed"));
    },
  };
  return { options, sent: (name: string) => requests.map((headers) => headers.get(name)) };
}

test("a write is retried with its own key, but not after a refusal", async () => {
  const { options, sent } = mock(null, problem(504), Response.json(slug), problem(409));
  assert.deepEqual(await createClient(options).favorite(slug), slug);
  await assert.rejects(createClient(options).favorite(slug), { status: 409 });
  assert.deepEqual(
    sent("Idempotency-Key").map((key, _, keys) => keys.indexOf(key)),
    [0, 0, 0, 3],
  );
});

test("a subscription reconnects until its token cannot be renewed", async () => {
  const expired = event("problem", '{"status":401}');
  const { options, sent } = mock(
    stream(event("problem", '{"status":404}'), event("result", '{"title":\ndata: "é"}'), expired),
    problem(429),
    stream(),
    stream(expired),
  );
  const results: unknown[] = [];
  const client = createClient({ ...options, token: () => (results.length ? "new" : "old") });
  await assert.rejects(
    async () => {
      for await (const article of client.get_article.subscribe(slug)) results.push(article);
    },
    { status: 401 },
  );
  assert.deepEqual(results, [null, { title: "é" }]);
  assert.deepEqual(sent("Authorization"), ["Bearer old", "Bearer new", "Bearer new", "Bearer new"]);
});

test("a subscription keeps large integers, and ends on an abort", async () => {
  const { options } = mock(stream(event("result", '{"favoritesCount":9007199254740993}').repeat(2)));
  const controller = new AbortController();
  const results = createBigIntClient(options).get_article.subscribe(slug, { signal: controller.signal });
  assert.equal((await results.next()).value?.favoritesCount, 9007199254740993n);
  controller.abort();
  assert.ok((await results.next()).done);
});
