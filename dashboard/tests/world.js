// The cluster, the dashboard and the browser that the tests share.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import net from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { chromium } from "playwright-core";

/** Generous, because the machine may be busy. */
export const LIMIT_MS = Number(process.env.LIMIT_MS ?? 90_000);
export const MARKUP = `<img src=x onerror="window.injected=1"><script>window.injected=1</script>`;
export const world = { browser: null, dashboard: null, context: null, children: [] };

export function kubectl(args, input) {
  return execFileSync("kubectl", args, { input, encoding: "utf8", stdio: "pipe", maxBuffer: 1 << 28 }).trim();
}

export const get = (...args) => JSON.parse(kubectl(["get", "-n", "shop", "-o", "json", ...args]));

export async function eventually(what, probe) {
  for (const end = Date.now() + LIMIT_MS; Date.now() < end; await pause(100)) {
    const found = await probe();
    if (found) return found;
  }
  assert.fail(`timed out: ${what}`);
}

/** Starts a program that ends with the tests, and waits for its output to match. */
export async function start(program, args, pattern) {
  const child = spawn(program, args, { env: { ...process.env, RUST_LOG: "debug" } });
  const started = { child, stdout: "", stderr: "" };
  world.children.push(child);
  child.stdout.on("data", (text) => (started.stdout += text));
  child.stderr.on("data", (text) => (started.stderr += text));
  started.match = await eventually(`${program} starts`, () => {
    assert.equal(child.exitCode, null, started.stderr);
    return started.stdout.match(pattern);
  });
  return started;
}

export async function startDashboard(...args) {
  const all = ["dashboard", "--listen", "127.0.0.1:0", ...args];
  const dashboard = await start(process.env.XEBEC_BINARY, all, /(https?:\/\/[\d.:]+)\/\S*/);
  dashboard.url = dashboard.match[1];
  dashboard.link = () => dashboard.stdout.match(/http:\S+/g).at(-1);
  return dashboard;
}

export async function newContext(baseURL, options = {}) {
  const viewport = { width: 1440, height: 900 };
  const context = await world.browser.newContext({ baseURL, viewport, ignoreHTTPSErrors: true, ...options });
  context.setDefaultTimeout(LIMIT_MS);
  return context;
}

/** Opens a page for one test, which fails if a script throws, the policy is violated, or markup has run. */
export async function open(test, path, context = world.context) {
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("console", (message) => /Content Security Policy/.test(message.text()) && faults.push(message.text()));
  test.after(async () => {
    await screenshot(page, `end of ${test.name}`);
    assert.equal(await page.evaluate(() => window.injected), undefined);
    await page.close();
    assert.deepEqual(faults, []);
  });
  await page.goto(path);
  return page;
}

export const sees = (root, text) => root.getByText(text).locator("visible=true").first().waitFor();
export const click = (root, name) => root.getByRole("button", { name, exact: true }).first().click();

/** Into $SCREENSHOTS, if that is set. */
export async function screenshot(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name.replace(/\W+/g, "-")}.png` });
}

/** A TCP proxy whose connections can be cut. */
export async function cuttableProxy(test, url) {
  const { hostname, port } = new URL(url);
  const sockets = new Set();
  const proxy = { isCut: false };
  const server = net.createServer((near) => {
    if (proxy.isCut) return near.destroy();
    const far = net.connect(port, hostname);
    for (const [from, to] of [[near, far], [far, near]]) {
      sockets.add(from.on("error", () => to.destroy()).on("close", () => to.destroy()));
      from.pipe(to);
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  proxy.port = server.address().port;
  proxy.cut = () => {
    proxy.isCut = true;
    sockets.forEach((socket) => socket.destroy());
  };
  test.after(() => server.close() && proxy.cut());
  return proxy;
}

export async function setUp() {
  const manifests = readFileSync(new URL("shop.yaml", import.meta.url), "utf8").replaceAll("MARKUP", MARKUP);
  kubectl(["apply", "-f", "-"], manifests);
  kubectl(["wait", "--for=condition=Established", "crd/widgets.example.com"]);
  const widget = { apiVersion: "example.com/v1", kind: "Widget", metadata: { name: "sprocket" }, spec: { colour: MARKUP } };
  kubectl(["apply", "-n", "shop", "-f", "-"], JSON.stringify(widget));
  kubectl(["rollout", "status", "-n", "shop", "deployment/web", "--timeout=120s"]);
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  world.browser = await chromium.launch({ executablePath });
  world.dashboard = await startDashboard();
  world.context = await newContext(world.dashboard.url);
  await world.context.request.get(world.dashboard.link());
}

export async function tearDown() {
  await world.browser?.close();
  world.children.forEach((child) => child.kill());
}
