export type ClientOptions = {
  /** The server, such as `http://localhost:6480`. */
  url: string;
  /** A session token, a JWT or an API key. */
  token?: string | undefined;
  /** Defaults to the database that this module was generated from. */
  database?: string | undefined;
  fetch?: typeof fetch | undefined;
};

/** Pass `next` as the parameter `after` to get the following page. */
export type Page<Item> = { items: Item[]; next: string | null };

/** An error response (RFC 9457). `errors` lists the wrong parameters or fields. */
export type Problem = { type?: string; detail?: string; errors?: { field: string; message: string }[] };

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
  : T extends (...args: infer Args) => Promise<infer Result>
    ? (...args: { [K in keyof Args]: K extends "0" ? WithBigInts<Args[K]> : Args[K] }) => Promise<WithBigInts<Result>>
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

/** Parses a page. An integer that is too large for a number becomes a bigint, or else an error. */
function decode(json: string, floats: string[], bigint: boolean): unknown {
  const page = JSON.parse(json);
  if (!/\d{16}/.test(json)) return page;
  // Not every runtime passes the source text to a reviver, so a second copy has each number as a string.
  const quoted = json.replace(/("[^"\\]*(?:\\.[^"\\]*)*")|-?\d[\d.eE+-]*/g, (token, text) => text ?? `"${token}"`);
  const pending = [[page.items, JSON.parse(quoted).items, "items"]];
  for (const [parent, sources, prefix] of pending) {
    for (const [name, value] of Object.entries(parent)) {
      const path = Array.isArray(parent) ? prefix : `${prefix}.${name}`;
      if (typeof value === "object" && value !== null) pending.push([value, sources[name], path]);
      const digits = isUnsafe(value, path, floats) && /^(-?\d+)(\.0+)?$/.exec(sources[name])?.[1];
      if (!digits) continue;
      if (!bigint) {
        throw new RangeError(`${path} is ${digits}, which is too large for a number; the call succeeded, but reading its result needs createBigIntClient`);
      }
      parent[name] = BigInt(digits);
    }
  }
  return page;
}

export async function call<Item>(
  target: ClientOptions & { database: string; version: number; bigint?: boolean },
  method: "GET" | "POST",
  endpoint: string,
  params: object,
  init: RequestInit = {},
  floats: string[] = [],
): Promise<Page<Item>> {
  const query = new URLSearchParams({ schemaVersion: String(target.version) });
  const headers = new Headers(init.headers);
  if (target.token) headers.set("Authorization", `Bearer ${target.token}`);
  if (method === "POST") headers.set("Content-Type", "application/json");
  for (const [name, value] of method === "GET" ? Object.entries(params) : []) {
    if (value === undefined || value === null) continue;
    query.set(name, typeof value === "string" ? value : encode(value, `params.${name}`, floats));
  }
  const url = `${target.url.replace(/\/$/, "")}/api/${target.database}/${endpoint}?${query}`;
  const body = method === "POST" ? encode(params, "params", floats) : null;
  const response = await (target.fetch ?? fetch)(url, { ...init, method, headers, body });
  if (response.ok) return decode(await response.text(), floats, target.bigint ?? false) as Page<Item>;
  throw new PliantError(response.status, (await response.json().catch(() => ({}))) as Problem);
}
