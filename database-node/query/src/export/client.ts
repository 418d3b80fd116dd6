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

export async function call<Item>(
  target: ClientOptions & { database: string; version: number },
  method: "GET" | "POST",
  endpoint: string,
  params: object,
  init: RequestInit = {},
): Promise<Page<Item>> {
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
  if (response.ok) return (await response.json()) as Page<Item>;
  throw new PliantError(response.status, (await response.json().catch(() => ({}))) as Problem);
}
