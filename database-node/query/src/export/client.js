// @ts-check

/**
 * @typedef {object} ClientOptions
 * @property {string} url The server, such as `http://localhost:6480`.
 * @property {string | (() => string | undefined | Promise<string | undefined>) | undefined} [token] A session token, a JWT or an API key, or a function that returns the current one.
 * @property {number | undefined} [retries] How often a write is retried: 6 by default. With 0, it gets no `Idempotency-Key`.
 * @property {string | undefined} [database] Defaults to the database that this module was generated from.
 * @property {typeof fetch | undefined} [fetch]
 */

/**
 * Pass `next` as the parameter `after` to get the following page.
 * @template Item
 * @typedef {{ items: Item[]; next: string | null }} Page
 */

/**
 * An error response (RFC 9457). `errors` lists the wrong parameters or fields.
 * @typedef {{ type?: string; detail?: string; field?: string; errors?: { field: string; message: string }[] }} Problem
 */

export class PliantError extends Error {

  /**
   * @param {number} status
   * @param {Problem} problem
   */
  constructor(status, problem) {
    super(problem.detail ?? `HTTP status ${status}`);
    this.name = "PliantError";
    this.status = status;
    this.problem = problem;
  }
}

/**
 * Lets every number in a value, or in the parameters and results of a client, be a bigint too.
 * @template T
 * @typedef {T extends number
 *   ? T | bigint
 *   : T extends (...args: infer Args) => infer Result
 *     ? ((...args: { [K in keyof Args]: K extends "0" ? WithBigInts<Args[K]> : Args[K] }) => WithBigInts<Result>) & { [K in keyof T]: WithBigInts<T[K]> }
 *     : T extends Promise<infer Result>
 *       ? Promise<WithBigInts<Result>>
 *       : T extends AsyncGenerator<infer Result>
 *         ? AsyncGenerator<WithBigInts<Result>, void>
 *         : T extends object
 *           ? { [K in keyof T]: WithBigInts<T[K]> }
 *           : T} WithBigInts
 */

/**
 * Whether a value may be a rounded 64-bit integer. `floats` are the paths that the schema declares as `number`.
 * @param {unknown} value
 * @param {string} path
 * @param {string[]} floats
 * @returns {boolean}
 */
function isUnsafe(value, path, floats) {
  return typeof value === "number" && Math.abs(value) >= 2 ** 53 && Math.abs(value) <= 2 ** 64 && !floats.includes(path);
}

/**
 * Like `JSON.stringify`, but writes bigints, and refuses numbers that would arrive as another value.
 * @param {unknown} value
 * @param {string} path
 * @param {string[]} floats
 * @returns {string}
 */
function encode(value, path, floats) {
  if (typeof value === "bigint") return String(value);
  if (typeof value === "number" && !Number.isFinite(value)) {
    throw new RangeError(`${path} is ${value}; pass a finite number`);
  }
  if (isUnsafe(value, path, floats)) {
    throw new RangeError(`${path} is ${value}, which may have been rounded; use createBigIntClient and pass a bigint`);
  }
  if (typeof value !== "object" || value === null) return JSON.stringify(value) ?? "null";
  if ("toJSON" in value && typeof value.toJSON === "function") return encode(value.toJSON(), path, floats);
  if (Array.isArray(value)) return `[${Array.from(value, (member) => encode(member, path, floats))}]`;
  const members = Object.entries(value).filter(([, member]) => member !== undefined && typeof member !== "function");
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${encode(member, `${path}.${name}`, floats)}`)}}`;
}

/**
 * Parses a response. An integer that is too large for a number becomes a bigint, or else an error.
 * @param {string} json
 * @param {string[]} floats
 * @param {boolean} bigint
 * @returns {unknown}
 */
function decode(json, floats, bigint) {
  const result = JSON.parse(json);
  if (!/\d{16}/.test(json)) return result;
  // Not every runtime passes the source text to a reviver, so a second copy has each number as a string.
  const quoted = json.replace(/("[^"\\]*(?:\\.[^"\\]*)*")|-?\d[\d.eE+-]*/g, (token, text) => text ?? `"${token}"`);
  const pending = [[result, JSON.parse(quoted), ""]];
  for (const [parent, sources, prefix] of pending) {
    for (const [name, value] of Object.entries(parent)) {
      const path = Array.isArray(parent) ? prefix : `${prefix}${prefix && "."}${name}`;
      if (typeof value === "object" && value !== null) pending.push([value, sources[name], path]);
      const digits = isUnsafe(value, path, floats) && /^(-?\d+)(\.0+)?$/.exec(sources[name])?.[1];
      if (!digits) continue;
      if (!bigint) {
        throw new RangeError(`${path} is ${digits}, which is too large for a number; the call succeeded, but reading its result needs createBigIntClient`);
      }
      parent[name] = BigInt(digits);
    }
  }
  return result;
}

/** @typedef {ClientOptions & { database: string; version: number; bigint?: boolean }} Target */

/**
 * @param {Target} target
 * @param {string} endpoint
 * @param {object} params
 * @param {string[]} floats
 * @returns {string}
 */
function address(target, endpoint, params, floats) {
  const query = new URLSearchParams({ schemaVersion: String(target.version) });
  for (const [name, value] of Object.entries(params)) {
    if (value === undefined || value === null) continue;
    query.set(name, typeof value === "string" ? value : encode(value, `params.${name}`, floats));
  }
  return `${target.url.replace(/\/$/, "")}/api/${target.database}/${endpoint}?${query}`;
}

/**
 * Copies the headers, and adds the current token.
 * @param {Target} target
 * @param {RequestInit} init
 * @returns {Promise<Headers>}
 */
async function authorize(target, init) {
  const headers = new Headers(init.headers);
  const token = typeof target.token === "function" ? await target.token() : target.token;
  if (token) headers.set("Authorization", `Bearer ${token}`);
  return headers;
}

/**
 * @param {Target} target
 * @param {string} url
 * @param {RequestInit} init
 * @returns {Promise<Response>}
 */
async function send(target, url, init) {
  const response = await (target.fetch ?? fetch)(url, init);
  if (response.ok) return response;
  throw new PliantError(response.status, /** @type {Problem} */ (await response.json().catch(() => ({}))));
}

/**
 * Waits exponentially longer, with jitter. An abort ends the wait.
 * @param {number} failures
 * @param {RequestInit["signal"]} signal
 * @returns {Promise<void>}
 */
function backoff(failures, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timer = setTimeout(finish, Math.min(250 * 2 ** failures, 10_000) * (0.5 + Math.random() / 2));
    signal?.addEventListener("abort", finish);
    if (signal?.aborted) finish();
  });
}

/**
 * After an attempt with an unknown outcome, a rate limit must not make the write look refused.
 * @param {PliantError} argument0
 * @param {number} failures
 * @returns {boolean}
 */
function isRetryable({ status, problem }, failures) {
  const isUnknown = problem.type?.endsWith("unknown-outcome") ?? false;
  return isUnknown || [502, 503, 504].includes(status) || (status === 429 && failures > 0);
}

/**
 * Sends a write. All attempts have the same `Idempotency-Key`, so it takes effect once.
 * @param {Target} target
 * @param {string} url
 * @param {RequestInit} init
 * @returns {Promise<string>}
 */
async function write(target, url, init) {
  const retries = target.retries ?? 6;
  const needsKey = retries > 0 && !new Headers(init.headers).has("Idempotency-Key");
  // Unlike randomUUID, this also works on pages without TLS.
  const key = needsKey && crypto.getRandomValues(new Uint32Array(4)).join("-");
  for (let failures = 0; ; failures++) {
    const headers = await authorize(target, init);
    headers.set("Content-Type", "application/json");
    if (key) headers.set("Idempotency-Key", key);
    try {
      return await (await send(target, url, { ...init, headers })).text();
    } catch (error) {
      if (error instanceof PliantError && !isRetryable(error, failures)) throw error;
      if (!(failures < retries) || init.signal?.aborted) throw error;
    }
    await backoff(failures, init.signal);
  }
}

/**
 * @template Result
 * @param {Target} target
 * @param {"GET" | "POST"} method
 * @param {string} endpoint
 * @param {object} params
 * @param {RequestInit} init
 * @param {string[]} floats
 * @returns {Promise<Result>}
 */
export async function request(
  target,
  method,
  endpoint,
  params,
  init = {},
  floats = [],
) {
  const url = address(target, endpoint, method === "GET" ? params : {}, floats);
  const json =
    method === "GET"
      ? await (await send(target, url, { ...init, method, headers: await authorize(target, init), body: null })).text()
      : await write(target, url, { ...init, method, body: encode(params, "params", floats) });
  return /** @type {Result} */ (decode(json, floats, target.bigint ?? false));
}

/**
 * @template Item
 * @param {Target} target
 * @param {"GET" | "POST"} method
 * @param {string} endpoint
 * @param {object} params
 * @param {RequestInit} init
 * @param {string[]} floats
 * @returns {Promise<Page<Item>>}
 */
export function call(
  target,
  method,
  endpoint,
  params,
  init = {},
  floats = [],
) {
  return request(target, method, endpoint, params, init, floats);
}

/**
 * Yields the name and the data of each server-sent event.
 * @param {Response} response
 * @returns {AsyncGenerator<[string, string], void>}
 */
async function* events(response) {
  if (!response.body || !response.headers.get("Content-Type")?.startsWith("text/event-stream")) {
    await response.body?.cancel();
    throw new PliantError(406, { detail: "the response is not an event stream; declare the endpoint with live: true" });
  }
  const [reader, decoder] = [response.body.getReader(), new TextDecoder()];
  let [rest, name, data] = ["", "", ""];
  try {
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      const lines = decoder.decode(chunk.value, { stream: true }).split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      for (const line of lines) {
        if (line.startsWith("event:")) name = line.slice(6).trim();
        if (line.startsWith("data:")) data += `${line.slice(5)}\n`;
        if (line !== "" && line !== "\r") continue;
        if (data) yield [name, data];
        [name, data] = ["", ""];
      }
    }
  } finally {
    await reader.cancel().catch(() => {});
  }
}

/**
 * Yields each result of a live endpoint, or null while its single document is missing, until `init.signal` aborts.
 * @template Result
 * @param {Target} target
 * @param {string} endpoint
 * @param {object} params
 * @param {RequestInit} init
 * @param {string[]} floats
 * @returns {AsyncGenerator<Result, void>}
 */
export async function* subscribe(
  target,
  endpoint,
  params,
  init = {},
  floats = [],
) {
  const url = address(target, endpoint, params, floats);
  for (let failures = 0; !init.signal?.aborted; failures++) {
    const [headers, started] = [await authorize(target, init), Date.now()];
    headers.set("Accept", "text/event-stream");
    try {
      for await (const [name, data] of events(await send(target, url, { ...init, method: "GET", headers, cache: "no-store" }))) {
        if (init.signal?.aborted) return;
        if (name === "result") yield /** @type {Result} */ (decode(data, floats, target.bigint ?? false));
        if (name !== "problem") continue;
        const problem = JSON.parse(data);
        if (problem.status !== 404) throw new PliantError(problem.status, problem);
        yield /** @type {Result} */ (null);
      }
    } catch (error) {
      if (init.signal?.aborted) return;
      if (error instanceof RangeError || error instanceof SyntaxError) throw error;
      if (error instanceof PliantError && error.status < 500 && error.status !== 429) {
        const fresh = error.status === 401 && (await authorize(target, init)).get("Authorization");
        if (!fresh || fresh === headers.get("Authorization")) throw error;
      }
    }
    // A stream that ends right after its first result must not reset the backoff.
    if (Date.now() - started > 10_000) failures = 0;
    await backoff(failures, init.signal);
  }
}
