import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { Page } from "playwright-core";
import { card, edit, find, launchBrowser, openPage, press, seeText, signIn, tabTo, visit } from "../support/browser";
import { TOKEN } from "../support/node";
import { startPlugin } from "../support/plugin";
import { until } from "../support/processes";
import { startUnbalancedCluster } from "../support/samples";

const [browser, nodes] = await Promise.all([launchBrowser(), startUnbalancedCluster(4, { orders: [8, 4096] })]);
const [node] = nodes;
after(() => Promise.all([browser.close(), ...nodes.map(({ program }) => program.stop())]));

const WINDOWS = { maintenance: { windows: [{ name: "nights", start: "0 2 * * *", duration: "3h" }] } };

function asAdministrator(route: string, use: (page: Page) => Promise<void>) {
  return visit(browser, `${node.url}/ui/#/${route}`, async (page) => {
    await signIn(page, TOKEN);
    await use(page);
  });
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch {
    return false;
  }
}

// The tests share the cluster, and run in order.

test("the overview shows each replica, and the keyboard highlights those of one shard", () =>
  asAdministrator("overview", async (page) => {
    await page.getByRole("img", { name: "shop-0: 9 replicas" }).waitFor();
    await page.getByRole("img", { name: "shop-3: 0 replicas" }).waitFor();
    await tabTo(card(page, "Shards").getByRole("link", { name: "orders" }).first());
    await until(
      "three highlighted replicas",
      async () => (await page.locator(".bar .tile:not(.dimmed)").count()) === 3,
    );
    await openPage(page, "Metrics");
    await seeText(card(page, "Replication lag"), /shop-1 \d/);
  }));

test("the plugin signs the browser in once, adds the windows, and prints no secret", async (context) => {
  const { program, link, kubectlPid } = await startPlugin(node, { spec: WINDOWS });
  context.after(() => program.stop("SIGTERM"));
  const [url = "", code = ""] = link.split("#launch=");
  await visit(browser, link, async (page) => {
    await card(page, "Where the data is").waitFor();
    assert.equal(page.url(), url);
    await openPage(page, "Maintenance");
    await card(page, "Windows of sales/shop").waitFor();
    await tabTo(page.getByRole("button", { pressed: true }));
    for (const key of ["PageDown", "ArrowRight"]) await page.keyboard.press(key);
    await seeText(page.locator(":focus"), "02:00–05:00");
    await seeText(page, "Window · 02:00–05:00");

    const first = kubectlPid();
    process.kill(first);
    await until("a new port-forward", () => kubectlPid() > 0 && kubectlPid() !== first);
    await openPage(page, "Documents");
    await page.getByLabel("Database").selectOption("orders");
    await card(page, "records").getByRole("link").first().waitFor();
  });
  await visit(browser, link, (page) => seeText(page, "Sign in to PliantDB"));

  const status = async (path: string, headers = {}) => (await fetch(new URL(path, url), { headers })).status;
  assert.equal(await status("/v1"), 401);
  assert.equal(await status("api/maintenance?from=2027-01-01T00:00:00Z"), 401);
  assert.equal(await status("/v1", { Authorization: `Bearer ${TOKEN}`, Origin: "https://app.example.com" }), 403);

  assert.equal(await program.stop("SIGTERM"), 0);
  assert.ok(!isRunning(kubectlPid()));
  assert.ok(program.output.includes(url) && !program.output.includes(code) && !program.output.includes(TOKEN));
});

test("through the plugin, find reads all shards and an edit checks the revision", async (context) => {
  const { program, link } = await startPlugin(node, { spec: {} });
  context.after(() => program.stop("SIGTERM"));
  await node.send("PUT", "/v1/orders/records/wanted", { payload: "first" });
  await visit(browser, link, async (page) => {
    await openPage(page, "Documents");
    await page.getByLabel("Database").selectOption("orders");
    await find(page, 'doc.payload == "first"');
    await seeText(card(page, "Plan"), "8 of 8");
    await page.getByRole("link", { name: /^wanted/ }).click();
    await edit(page, '{"payload": "mine"}');
    await node.send("PUT", "/v1/orders/records/wanted", { payload: "second" });
    await press(page, "Save");
    await seeText(card(page, "Current document"), "second");
    await press(page, "Replace it with my text");
    await seeText(card(page, "Document"), "mine");
  });
});

test("without access to the Secret, the plugin leaves signing in to the user", async (context) => {
  const { program, link } = await startPlugin(node, { spec: {} }, { mayReadSecret: false });
  context.after(() => program.stop("SIGTERM"));
  await visit(browser, link, async (page) => {
    await signIn(page, TOKEN);
    await openPage(page, "Maintenance");
    await seeText(page, "This cluster has no maintenance windows");
  });
  assert.match(program.output, /Sign in with your own credentials/);
});

test("through the plugin, only an administrator decides about a change of the size", async (context) => {
  const operation = "add-nodes-3-3-0a1b2c";
  const pendingOperations = [
    { name: operation, kind: "AddNodes", reason: "scale from 3 to 6 nodes", expectedSeconds: 0 },
  ];
  const { program, link, patches } = await startPlugin(node, { spec: {}, status: { pendingOperations } });
  context.after(() => program.stop("SIGTERM"));
  const anonymous = await fetch(new URL("api/decision", link), {
    method: "POST",
    headers: { "Content-Type": "application/json" },
    body: JSON.stringify({ operation, action: "approve" }),
  });
  assert.deepEqual([anonymous.status, patches], [401, []]);
  await visit(browser, link, async (page) => {
    await openPage(page, "Capacity");
    await seeText(card(page, "Databases"), "orders");
    await seeText(card(page, "Data"), "Forecast");
    await page.getByLabel("Defer until").fill("2099-01-01T12:00");
    for (const [button, outcome] of Object.entries({
      Defer: "Deferred.",
      Cancel: "Cancelled.",
      "Start now": "Approved.",
    })) {
      await press(page, button);
      await seeText(page, outcome);
    }
  });
  const fields = patches.map(({ spec }) => Object.keys(spec.maintenance.decisions[0] ?? {}).sort());
  assert.deepEqual(fields, [["notBefore", "operation"], ["cancelled", "operation"], ["operation"]]);
});

test("a node shows the permit of its plan on the calendar", async () => {
  const [notBefore, closes] = [1, 2].map((hours) => new Date(Date.now() + hours * 3_600_000).toISOString());
  const { plan } = await node.rebalance();
  await node.admin("PUT", `/rebalance/plans/${plan?.id}/permit`, { notBefore, closes });
  await asAdministrator("maintenance", async (page) => {
    await seeText(page.locator(".calendar"), `Permit of plan ${plan?.id}`);
    await seeText(page, "A node knows only the permit");
  });
});

test("a plan shows its progress, and ends with the placement that it predicted", () =>
  asAdministrator("rebalance", async (page) => {
    const predicted = await page.getByRole("img", { name: "shop-3 after" }).getAttribute("aria-label");
    assert.doesNotMatch(`${predicted}`, /: 0 replicas/);
    await node.admin("PATCH", "/rebalance/settings", { bandwidth: 2 ** 40 });
    await seeText(page, "Limit automatic");
    await node.admin("PATCH", "/rebalance/settings", { bandwidth: 128 << 10 });
    await press(page, "Cancel");
    await seeText(page, "It moves nothing until it is approved again");
    await press(page, "Start now");
    await seeText(card(page, "Steps"), "Copying");
    await seeText(card(page, /^Plan \d+$/), /^[1-9]\d%$/);
    await page.getByRole("img", { name: "shop-3 before: 0 replicas" }).waitFor();
    await node.admin("PATCH", "/rebalance/settings", { bandwidth: 32 << 20 });
    await seeText(card(page, "Earlier plans"), "Completed");
    await openPage(page, "Overview");
    await page.getByRole("img", { name: `${predicted}`.replace(" after", "") }).waitFor();
  }));

test("the overview reports an unreachable node, and then the loss of the majority", () =>
  asAdministrator("overview", async (page) => {
    await nodes[3]?.program.stop();
    await seeText(page, "1 node unreachable");
    await seeText(card(page, "Shards"), "Degraded");
    await seeText(page, /Reads and writes work\. Its data has at least 2 other copies\. Repair starts in/);
    await Promise.all(nodes.slice(1).map(({ program }) => program.stop()));
    await seeText(page, "No meta leader responds");
    await page.reload();
    await card(page, "Where the data is").waitFor();
  }));
