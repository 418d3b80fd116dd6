import { once } from "node:events";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { type TestNode, TOKEN } from "./node";
import { Program, SCRATCH, until } from "./processes";

const CLUSTER = "/apis/pliantdb.dev/v1alpha1/namespaces/sales/pliantclusters/shop";
const CORE = "/api/v1/namespaces/sales";

/** Runs `kubectl pliant dashboard` against a fake API server, with a fake kubectl that "forwards" to a real node. */
export async function startPlugin(
  node: TestNode,
  cluster: { spec: object; status?: object },
  { mayReadSecret = true } = {},
) {
  const objects: Record<string, object | false> = {
    [CLUSTER]: {
      apiVersion: "pliantdb.dev/v1alpha1",
      kind: "PliantCluster",
      metadata: { name: "shop", namespace: "sales" },
      ...cluster,
      spec: { storage: { size: "1Gi" }, ...cluster.spec },
    },
    [`${CORE}/pods`]: {
      metadata: {},
      items: [{ metadata: { name: "shop-0" }, status: { conditions: [{ type: "Ready", status: "True" }] } }],
    },
    [`${CORE}/secrets/shop-admin`]: mayReadSecret && { metadata: {}, data: { token: btoa(TOKEN) } },
  };
  const patches: { spec: { maintenance: { decisions: object[] } } }[] = [];
  const api = createServer(async (request, response) => {
    if (request.method === "PATCH") patches.push((await json(request)) as (typeof patches)[number]);
    const object = objects[request.url?.split("?")[0] ?? ""];
    response.writeHead(object ? 200 : 403, { "Content-Type": "application/json" });
    response.end(JSON.stringify(object || { kind: "Status", status: "Failure", code: 403, message: "forbidden" }));
  });
  await once(api.listen(0, "127.0.0.1").unref(), "listening");

  const directory = mkdtempSync(join(SCRATCH, "plugin-"));
  const write = (name: string, text: string) => writeFileSync(join(directory, name), text, { mode: 0o700 });
  const read = (name: string) => readFileSync(join(directory, name), "utf8").trim();
  const config = {
    "current-context": "test",
    clusters: [{ name: "test", cluster: { server: `http://127.0.0.1:${(api.address() as AddressInfo).port}` } }],
    contexts: [{ name: "test", context: { cluster: "test", namespace: "sales" } }],
  };
  write("config", JSON.stringify(config));
  write(
    "kubectl",
    `#!/bin/sh\necho $$ >${directory}/pid\necho 'Forwarding from ${new URL(node.url).host} -> 6480'\nexec sleep 600\n`,
  );
  write("browser", `#!/bin/sh\necho "$1" >${directory}/link\n`);
  const program = new Program("kubectl-pliant", ["dashboard", "shop"], {
    KUBECONFIG: join(directory, "config"),
    BROWSER: join(directory, "browser"),
    PATH: `${directory}:${process.env.PATH}`,
  });
  const link = await until("the browser to open", () => read("link")).catch((cause) => {
    throw new Error(program.output, { cause });
  });
  return { program, link, patches, kubectlPid: () => Number(read("pid")) };
}
