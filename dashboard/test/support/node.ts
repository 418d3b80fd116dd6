import assert from "node:assert/strict";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import type { Rebalance } from "../../src/api/types";
import { Program, SCRATCH, until } from "./processes";

export const TOKEN = "correct-horse-battery-staple";

function secretFile(content: string): string {
  const path = join(mkdtempSync(join(SCRATCH, "secret-")), "token");
  writeFileSync(path, content, { mode: 0o600 });
  return path;
}

/** A `pliant-node` on free loopback ports. */
export class TestNode {
  private constructor(
    readonly program: Program,
    readonly url: string,
    readonly adminUrl: string,
  ) {}

  /** Starts a node that requires TOKEN. */
  static start(...args: string[]): Promise<TestNode> {
    return TestNode.startOpen("--token-file", secretFile(TOKEN), ...args);
  }

  static async startOpen(...args: string[]): Promise<TestNode> {
    const listeners = ["--listen", "--quic-listen", "--admin-listen"].flatMap((flag) => [flag, "127.0.0.1:0"]);
    const data = mkdtempSync(join(SCRATCH, "data-"));
    const program = new Program("pliant-node", [
      "serve",
      "--data",
      data,
      "--log-format",
      "json",
      ...listeners,
      ...args,
    ]);
    const address = async (field: string) => {
      const find = () => new RegExp(`"${field}":"(127\\.0\\.0\\.1:\\d+)"`).exec(program.output)?.[1];
      return `http://${await until("the listeners", find).catch(() => assert.fail(program.output))}`;
    };
    const node = new TestNode(program, await address("address"), await address("admin_address"));
    await until("readiness", async () => (await fetch(`${node.adminUrl}/readyz`)).ok);
    return node;
  }

  /** Bootstraps a cluster in one-leader mode, or joins that of `seed`. */
  static async startMember(name: string, zone: string, seed?: TestNode): Promise<TestNode> {
    const args = ["--nodes-listen", "127.0.0.1:0", "--node-name", name, "--node-attributes", `zone=${zone}`];
    if (!seed) {
      const first = await TestNode.start(...args);
      await until("one-leader mode", () => first.admin("PUT", "/mode", { mode: "OneLeader" }));
      return first;
    }
    const { token, seeds } = await seed.admin<{ token: string; seeds: string[] }>("POST", "/join-tokens", {});
    return TestNode.start(...args, "--join", seeds.join(","), "--join-token-file", secretFile(token));
  }

  /** Sends a request as the administrator. A string body is sent as it is. */
  send<T>(method: string, path: string, body?: unknown): Promise<T> {
    return send(method, this.url + path, body);
  }

  admin<T>(method: string, path: string, body?: unknown): Promise<T> {
    return send(method, `${this.adminUrl}/admin/v1/cluster${path}`, body);
  }

  rebalance(): Promise<Rebalance> {
    return this.admin("GET", "/rebalance");
  }
}

async function send(method: string, url: string, body: unknown) {
  const headers = { Authorization: `Bearer ${TOKEN}`, "Content-Type": "application/json" };
  const response = await fetch(url, { method, headers, body: typeof body === "string" ? body : JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, `${method} ${url}: ${text}`);
  return text && JSON.parse(text);
}
