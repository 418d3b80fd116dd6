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
 * @template Item
 * @param {ClientOptions & { database: string, version: number }} target
 * @param {"GET" | "POST"} method
 * @param {string} endpoint
 * @param {object} params
 * @param {RequestInit} init
 * @returns {Promise<Page<Item>>}
 */
export async function call(target, method, endpoint, params, init) {
  const query = new URLSearchParams({ schemaVersion: String(target.version) });
  const headers = new Headers(init.headers);
  if (target.token) headers.set("Authorization", `Bearer ${target.token}`);
  if (method === "POST") headers.set("Content-Type", "application/json");
  for (const [name, value] of method === "GET" ? Object.entries(params) : []) {
    if (value === undefined || value === null) continue;
    query.set(name, typeof value === "string" ? value : JSON.stringify(value));
  }
  const url = `${target.url.replace(/\/$/, "")}/api/${target.database}/${endpoint}?${query}`;
  const body = method === "POST" ? JSON.stringify(params) : null;
  const response = await (target.fetch ?? fetch)(url, { ...init, method, headers, body });
  if (response.ok) return /** @type {Page<Item>} */ (await response.json());
  throw new PliantError(response.status, /** @type {Problem} */ (await response.json().catch(() => ({}))));
}
