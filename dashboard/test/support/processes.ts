import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

export const TIMEOUT_MS = 90_000;

/** A directory that is removed when the tests end. */
export const SCRATCH = mkdtempSync(join(tmpdir(), "pliant-dashboard-"));

const running = new Set<ChildProcess>();
process.on("exit", () => {
  for (const child of running) child.kill("SIGKILL");
  rmSync(SCRATCH, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** A running program of PLIANT_BIN. */
export class Program {
  /** Standard output and standard error. */
  output = "";
  private readonly child: ChildProcess;
  private readonly exited: Promise<unknown[]>;

  constructor(name: string, args: string[], env: NodeJS.ProcessEnv = {}) {
    this.child = spawn(join(process.env.PLIANT_BIN ?? "", name), args, { env: { ...process.env, ...env } });
    this.exited = once(this.child, "close");
    running.add(this.child);
    for (const stream of [this.child.stdout, this.child.stderr]) {
      stream?.on("data", (chunk) => {
        this.output += chunk;
      });
    }
  }

  /** Returns the exit code. */
  async wait(): Promise<unknown> {
    return (await this.exited)[0];
  }

  stop(signal: NodeJS.Signals = "SIGKILL"): Promise<unknown> {
    this.child.kill(signal);
    return this.wait();
  }
}

/** Calls `probe` until it returns a truthy value. An exception counts as a failed attempt. */
export async function until<T>(what: string, probe: () => T | Promise<T>): Promise<NonNullable<T>> {
  let cause: unknown;
  for (const deadline = Date.now() + TIMEOUT_MS; Date.now() < deadline; await sleep(200)) {
    try {
      const value = await probe();
      if (value) return value;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting for ${what}`, { cause });
}
