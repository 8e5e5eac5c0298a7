// Each page shows the cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { MARKUP, click, eventually, get, newContext, open, screenshot, sees, world } from "./world.js";

const webPod = () => `/resources/pods/shop/${get("pods", "-l", "app=web").items[0].metadata.name}`;

test("the overview has what is wrong, and the nodes with their usage", async (t) => {
  const page = await open(t, "/");
  await sees(page.locator("#needs-attention"), "analytics");
  await sees(page, "3 of 3 masters respond");
  await sees(page.locator("#nodes"), "Requested");
  await page.locator("#nodes .sparkline polyline").first().waitFor({ state: "attached" });
});

test("the control plane has its leaders, members and certificates", async (t) => {
  const page = await open(t, "/control-plane");
  await sees(page, "The cluster survives the loss of 1 master.");
  assert.deepEqual((await page.locator(".master .title .badge").allTextContents()).sort(), ["Follower", "Follower", "Leader"]);
  await sees(page.locator(".masters"), "scheduler");
  await sees(page.locator(".tile", { hasText: "Last backup" }), /\d+[sm] ago/);
  await sees(page.locator("#certificates"), /\d+d left/);
});

test("a Deployment unfolds down to its containers", async (t) => {
  const page = await open(t, "/workloads?namespace=shop");
  await page.locator("details details details > summary .age").first().click();
  assert.deepEqual((await page.locator("#trees .kind:visible").allTextContents()).slice(0, 4), ["Deployment", "ReplicaSet", "Pod", "Container"]);
});

test("a pending pod has a reason for each node", async (t) => {
  const page = await open(t, "/resources/pods/shop/analytics");
  await sees(page.getByRole("row", { name: "n1 " }), /Insufficient cpu: the pod requests 512, and .* is free/);
  await sees(page.getByRole("row", { name: "n2 " }), "do not match the node selector kubernetes.io/hostname=n1");
});

test("a pod has its probes", async (t) => {
  await sees(await open(t, webPod()), "every 3 s, timeout 1 s, fails after 3");
});

test("a restart has its reason and the previous run's log", async (t) => {
  const page = await open(t, "/resources/pods/shop/importer");
  await eventually("the container restarts", () => get("pod", "importer").status.containerStatuses?.[0].restartCount);
  await sees(page, "exit code 3");
  await screenshot(page, "restarted pod");
  await page.getByRole("link", { name: "Its log" }).click();
  await sees(page.locator("#log"), "first run");
  await page.getByLabel("Previous run").click();
  await sees(page.locator("#log"), "second run");
});

test("a log follows, stays text, and can be searched", async (t) => {
  const page = await open(t, `${webPod()}/logs`);
  const lines = page.locator("#log div:visible");
  await sees(page.locator("#log"), MARKUP);
  const count = await lines.count();
  await eventually("another line arrives", async () => (await lines.count()) > Math.max(count, 3));
  await screenshot(page, "logs");
  await page.getByLabel("Search the log").fill("ONERROR");
  assert.deepEqual(await lines.allTextContents(), [MARKUP]);
  assert.match(page.url(), /find=ONERROR/);
});

test("the terminal runs a command", async (t) => {
  const page = await open(t, `${webPod()}/terminal`);
  await click(page, "Connect");
  await sees(page.locator("#rows"), "#");
  await page.keyboard.type('ls /; echo "$BANNER"; echo sum-$((40 + 2))\n');
  await sees(page.locator("#rows"), "sum-42");
  await sees(page.locator("#rows"), MARKUP);
  await page.keyboard.type("exit 7\n");
  await sees(page.locator("#terminal-state"), /exit code.* 7/);
});

test("a custom kind is listed with its own columns, and found by search", async (t) => {
  const page = await open(t, "/resources");
  await screenshot(page, "kinds");
  await page.getByRole("link", { name: "Widgets" }).click();
  await sees(page.getByRole("row", { name: "sprocket" }), MARKUP);
  await page.locator("body[data-live]").waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("sprock\n");
  await page.locator("#widgets").getByRole("link", { name: "sprocket" }).waitFor();
});

test("a list's filter, selector and namespace are in its URL", async (t) => {
  const page = await open(t, "/resources/pods");
  const hasRows = (count) => eventually(`${count} rows`, async () => (await page.locator("tbody tr").count()) === count);
  await page.getByLabel("Namespace").selectOption("shop");
  await page.waitForURL(/namespace=shop/);
  await screenshot(page, "list");
  await page.getByLabel("Label selector").fill("app=web");
  await hasRows(2);
  await page.getByLabel("Label selector").fill("");
  await page.getByLabel("Filter").fill("import");
  await hasRows(1);
  await page.reload();
  await hasRows(1);
  assert.equal(await page.getByLabel("Filter").inputValue(), "import");
});

test("markup in names, annotations, data and events stays text", async (t) => {
  const page = await open(t, "/resources/configmaps/shop/settings");
  await sees(page.locator("#metadata"), `note=${MARKUP}`);
  await sees(page.locator("#data"), MARKUP);
  await screenshot(page, "object");
  await page.goto("/resources/configmaps/shop/settings/edit");
  assert.match(await page.getByLabel("Manifest").inputValue(), /<\/textarea><img/);
  await page.goto("/resources/events?namespace=shop&filter=Noted");
  await sees(page, MARKUP);
  await page.goto(`/search?q=${encodeURIComponent(MARKUP)}`);
  await sees(page, MARKUP);
  await page.goto("/resources/roles.rbac.authorization.k8s.io?namespace=shop");
  await page.getByRole("link", { name: "<img src=x" }).click();
  await sees(page.locator("h1"), '<img src=x onerror="window.injected=1">');
  assert.equal(await page.locator("main img").count(), 0);
});

test("the theme is the system's until one is chosen", async (t) => {
  const page = await open(t, "/");
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.emulateMedia({ colorScheme: "dark" });
  assert.notEqual(await background(), light);
  await screenshot(page, "dark");
  await click(page, "Theme");
  await page.reload();
  assert.equal(await background(), light);
});

test("no page is wider than a narrow window", async (t) => {
  const storageState = await world.context.storageState();
  const page = await open(t, "/", await newContext(world.dashboard.url, { storageState, viewport: { width: 390, height: 800 } }));
  const objects = ["/resources/nodes/-/n1", "/resources/deployments.apps/shop/web", webPod(), `${webPod()}/logs`, `${webPod()}/edit`];
  for (const path of ["/", "/control-plane", "/workloads", "/changes", "/resources", "/resources/pods", ...objects]) {
    await page.goto(path);
    await screenshot(page, `narrow ${path}`);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 390, path);
  }
  await click(page, "Menu");
  await page.getByRole("link", { name: "Overview" }).click();
  await sees(page.locator("h1"), "Overview");
});
