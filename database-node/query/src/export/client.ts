export type ClientOptions = {
  /** The server, such as `http://localhost:6480`. */
  url: string;
  /** A session token, a JWT or an API key, or a function that returns the current one. */
  token?: string | (() => string | undefined | Promise<string | undefined>) | undefined;
  /** How often a write is retried: 6 by default. With 0, it gets no `Idempotency-Key`. */
  retries?: number | undefined;
  /** Defaults to the database that this module was generated from. */
  database?: string | undefined;
  fetch?: typeof fetch | undefined;
};

/** Pass `next` as the parameter `after` to get the following page. */
export type Page<Item> = { items: Item[]; next: string | null };

/** An error response (RFC 9457). `errors` lists the wrong parameters or fields. */
export type Problem = { type?: string; detail?: string; field?: string; errors?: { field: string; message: string }[] };

export class PliantError extends Error {
  readonly status: number;
  readonly problem: Problem;

  constructor(status: number, problem: Problem) {
    super(problem.detail ?? `HTTP status ${status}`);
    this.name = "PliantError";
    this.status = status;
    this.problem = problem;
  }
}

/** Lets every number in a value, or in the parameters and results of a client, be a bigint too. */
export type WithBigInts<T> = T extends number
  ? T | bigint
  : T extends (...args: infer Args) => infer Result
    ? ((...args: { [K in keyof Args]: K extends "0" ? WithBigInts<Args[K]> : Args[K] }) => WithBigInts<Result>) & { [K in keyof T]: WithBigInts<T[K]> }
    : T extends Promise<infer Result>
      ? Promise<WithBigInts<Result>>
      : T extends AsyncGenerator<infer Result>
        ? AsyncGenerator<WithBigInts<Result>, void>
        : T extends object
          ? { [K in keyof T]: WithBigInts<T[K]> }
          : T;

/** Whether a value may be a rounded 64-bit integer. `floats` are the paths that the schema declares as `number`. */
function isUnsafe(value: unknown, path: string, floats: string[]): boolean {
  return typeof value === "number" && Math.abs(value) >= 2 ** 53 && Math.abs(value) <= 2 ** 64 && !floats.includes(path);
}

/** Like `JSON.stringify`, but writes bigints, and refuses numbers that would arrive as another value. */
function encode(value: unknown, path: string, floats: string[]): string {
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

/** Parses a response. An integer that is too large for a number becomes a bigint, or else an error. */
function decode(json: string, floats: string[], bigint: boolean): unknown {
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

type Target = ClientOptions & { database: string; version: number; bigint?: boolean };

function address(target: Target, endpoint: string, params: object, floats: string[]): string {
  const query = new URLSearchParams({ schemaVersion: String(target.version) });
  for (const [name, value] of Object.entries(params)) {
    if (value === undefined || value === null) continue;
    query.set(name, typeof value === "string" ? value : encode(value, `params.${name}`, floats));
  }
  return `${target.url.replace(/\/$/, "")}/api/${target.database}/${endpoint}?${query}`;
}

/** Copies the headers, and adds the current token. */
async function authorize(target: Target, init: RequestInit): Promise<Headers> {
  const headers = new Headers(init.headers);
  const token = typeof target.token === "function" ? await target.token() : target.token;
  if (token) headers.set("Authorization", `Bearer ${token}`);
  return headers;
}

async function send(target: Target, url: string, init: RequestInit): Promise<Response> {
  const response = await (target.fetch ?? fetch)(url, init);
  if (response.ok) return response;
  throw new PliantError(response.status, (await response.json().catch(() => ({}))) as Problem);
}

/** Waits exponentially longer, with jitter. An abort ends the wait. */
function backoff(failures: number, signal: RequestInit["signal"]): Promise<void> {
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

/** After an attempt with an unknown outcome, a rate limit must not make the write look refused. */
function isRetryable({ status, problem }: PliantError, failures: number): boolean {
  const isUnknown = problem.type?.endsWith("unknown-outcome") ?? false;
  return isUnknown || [502, 503, 504].includes(status) || (status === 429 && failures > 0);
}

/** Sends a write. All attempts have the same `Idempotency-Key`, so it takes effect once. */
async function write(target: Target, url: string, init: RequestInit): Promise<string> {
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

export async function request<Result>(
  target: Target,
  method: "GET" | "POST",
  endpoint: string,
  params: object,
  init: RequestInit = {},
  floats: string[] = [],
): Promise<Result> {
  const url = address(target, endpoint, method === "GET" ? params : {}, floats);
  const json =
    method === "GET"
      ? await (await send(target, url, { ...init, method, headers: await authorize(target, init), body: null })).text()
      : await write(target, url, { ...init, method, body: encode(params, "params", floats) });
  return decode(json, floats, target.bigint ?? false) as Result;
}

export function call<Item>(
  target: Target,
  method: "GET" | "POST",
  endpoint: string,
  params: object,
  init: RequestInit = {},
  floats: string[] = [],
): Promise<Page<Item>> {
  return request(target, method, endpoint, params, init, floats);
}

/** Yields the name and the data of each server-sent event. */
async function* events(response: Response): AsyncGenerator<[string, string], void> {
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

/** Yields each result of a live endpoint, or null while its single document is missing, until `init.signal` aborts. */
export async function* subscribe<Result>(
  target: Target,
  endpoint: string,
  params: object,
  init: RequestInit = {},
  floats: string[] = [],
): AsyncGenerator<Result, void> {
  const url = address(target, endpoint, params, floats);
  for (let failures = 0; !init.signal?.aborted; failures++) {
    const [headers, started] = [await authorize(target, init), Date.now()];
    headers.set("Accept", "text/event-stream");
    try {
      for await (const [name, data] of events(await send(target, url, { ...init, method: "GET", headers, cache: "no-store" }))) {
        if (init.signal?.aborted) return;
        if (name === "result") yield decode(data, floats, target.bigint ?? false) as Result;
        if (name !== "problem") continue;
        const problem = JSON.parse(data);
        if (problem.status !== 404) throw new PliantError(problem.status, problem);
        yield null as Result;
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
