// @ts-check

/**
 * @typedef {object} ClientOptions
 * @property {string} url The server, such as `http://localhost:6480`.
 * @property {string | undefined} [token] A session token, a JWT or an API key.
 * @property {string | undefined} [database] Defaults to the database that this module was generated from.
 * @property {typeof fetch | undefined} [fetch]
 */

/**
 * Pass `next` as the parameter `after` to get the following page.
 * @template Item
 * @typedef {{ items: Item[], next: string | null }} Page
 */

/**
 * An error response (RFC 9457). `errors` lists the wrong parameters or fields.
 * @typedef {{ type?: string, detail?: string, errors?: { field: string, message: string }[] }} Problem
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
 *   : T extends (...args: infer Args) => Promise<infer Result>
 *     ? (...args: { [K in keyof Args]: K extends "0" ? WithBigInts<Args[K]> : Args[K] }) => Promise<WithBigInts<Result>>
 *     : T extends object
 *       ? { [K in keyof T]: WithBigInts<T[K]> }
 *       : T} WithBigInts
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
 * Parses a page. An integer that is too large for a number becomes a bigint, or else an error.
 * @param {string} json
 * @param {string[]} floats
 * @param {boolean} bigint
 * @returns {unknown}
 */
function decode(json, floats, bigint) {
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

/**
 * @template Item
 * @param {ClientOptions & { database: string, version: number, bigint?: boolean }} target
 * @param {"GET" | "POST"} method
 * @param {string} endpoint
 * @param {object} params
 * @param {RequestInit} init
 * @param {string[]} floats
 * @returns {Promise<Page<Item>>}
 */
export async function call(target, method, endpoint, params, init, floats = []) {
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
  if (response.ok) return /** @type {Page<Item>} */ (decode(await response.text(), floats, target.bigint ?? false));
  throw new PliantError(response.status, /** @type {Problem} */ (await response.json().catch(() => ({}))));
}
