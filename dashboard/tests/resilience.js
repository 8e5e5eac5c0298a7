// Lost connections, long lists and a dying master.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { cuttableProxy, eventually, kubectl, newContext, open, screenshot, sees, start, startDashboard, world } from "./world.js";

/** More than one page of the API's list. */
const PODS = Number(process.env.PODS ?? 600);

async function heals(page, proxy, name, banner) {
  await page.locator("body[data-live]").waitFor();
  proxy.cut();
  await sees(page.locator("#connection"), banner);
  await sees(page, "settings");
  await screenshot(page, name);
  kubectl(["create", "configmap", "-n", "shop", name]);
  proxy.isCut = false;
  await sees(page, name);
  await page.locator("#connection").waitFor({ state: "hidden" });
}

test("a lost connection to the dashboard is shown, and heals", async (t) => {
  const proxy = await cuttableProxy(t, world.dashboard.url);
  const page = await open(t, `http://127.0.0.1:${proxy.port}/resources/configmaps?namespace=shop`);
  await heals(page, proxy, "while-the-dashboard-was-away", "The connection to the dashboard is lost");
});

test("a lost connection to the API server is shown, and heals", async (t) => {
  const config = JSON.parse(kubectl(["config", "view", "--raw", "--flatten", "-o", "json"]));
  const { cluster } = config.clusters[0];
  const proxy = await cuttableProxy(t, cluster.server);
  Object.assign(cluster, { server: `https://127.0.0.1:${proxy.port}`, "tls-server-name": "kubernetes" });
  const dir = mkdtempSync(`${tmpdir()}/xebec-dashboard-`);
  t.after(() => rmSync(dir, { recursive: true }));
  writeFileSync(`${dir}/kubeconfig`, JSON.stringify(config));
  const dashboard = await startDashboard("--kubeconfig", `${dir}/kubeconfig`);
  const page = await open(t, dashboard.link(), await newContext(dashboard.url));
  await page.goto("/resources/configmaps?namespace=shop");
  await heals(page, proxy, "while-the-cluster-was-away", "cannot reach the API server");
  dashboard.child.kill();
});

test("input made before the scripts have loaded is applied", async (t) => {
  const page = await open(t, "/resources/pods");
  const beforeScripts = async (path, act) => {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    await page.route(/main\.js/, (route) => released.then(() => route.continue()), { times: 1 });
    await page.goto(path, { waitUntil: "commit" });
    await act();
    release();
  };
  await beforeScripts("/resources/configmaps?namespace=shop", () => page.getByLabel("Filter").fill("no-such-name"));
  await sees(page, "None matches the filter.");
  await beforeScripts("/resources/services?namespace=shop", () => page.getByLabel("Namespace").selectOption("default"));
  await page.waitForURL(/namespace=default/);
  await page.goBack();
  await page.locator("body[data-live]").waitFor();
  assert.equal(await page.getByLabel("Namespace").inputValue(), "shop");
});

test("a long list is paged, sorted and filtered", async (t) => {
  kubectl(["create", "namespace", "many"]);
  await eventually("the ServiceAccount exists", () => kubectl(["get", "serviceaccounts", "-n", "many", "-o", "name"]));
  const api = await start("kubectl", ["proxy", "--port=0"], /127\.0\.0\.1:\d+/);
  let created = 0;
  const create = async () => {
    while (created < PODS) {
      const spec = { schedulerName: "none", containers: [{ name: "a", image: "a" }] };
      const body = JSON.stringify({ metadata: { name: `pod-${++created}` }, spec });
      const headers = { "content-type": "application/json" };
      const response = await fetch(`http://${api.match[0]}/api/v1/namespaces/many/pods`, { method: "POST", headers, body });
      assert.equal(response.status, 201, await response.text());
    }
  };
  await Promise.all(Array.from({ length: 8 }, create));
  const page = await open(t, "/resources/pods?namespace=many&sort=Name");
  await sees(page, `1–50 of ${PODS.toLocaleString("en")}`);
  assert.equal(await page.locator("tbody tr").count(), 50);
  const started = Date.now();
  await page.getByRole("link", { name: "Last" }).click();
  await page.getByRole("link", { name: `pod-${PODS}`, exact: true }).waitFor();
  t.diagnostic(`the last page of ${PODS} pods took ${Date.now() - started} ms`);
  await screenshot(page, "long list");
  await page.getByLabel("Filter").fill(`pod-${PODS}`);
  await eventually("one row is left", async () => (await page.locator("tbody tr").count()) === 1);
  await page.goto("/workloads");
  await sees(page, `All ${(PODS + 1).toLocaleString("en")} pods`);
});

test("a master's death is shown, and the election after it", async (t) => {
  const page = await open(t, "/control-plane");
  await page.locator("body[data-live]").waitFor();
  const leader = await page.locator(".master", { has: page.locator(".badge", { hasText: "Leader" }) }).locator("h2").textContent();
  const pids = Object.fromEntries(process.env.MASTER_PIDS.split(",").map((entry) => entry.split("=")));
  const killed = Date.now();
  process.kill(Number(pids[leader]), "SIGKILL");
  await page.waitForFunction((name) => document.querySelector(`#master-${name}.failed`), leader);
  t.diagnostic(`the death was shown after ${Date.now() - killed} ms`);
  await sees(page.locator(".timeline"), `${leader} stopped responding`);
  await sees(page.locator(".timeline"), "was elected to lead the store");
  await sees(page.locator("#state"), "2 of 3 masters respond");
});
