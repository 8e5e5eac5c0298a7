// Who may see and do what.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { click, eventually, get, kubectl, newContext, open, screenshot, sees, startDashboard, world } from "./world.js";

async function request(method, path, headers) {
  const cookie = (await world.context.cookies(world.dashboard.url)).map(({ name, value }) => `${name}=${value}`).join("; ");
  const sent = http.request(`${world.dashboard.url}${path}`, { method, headers: { cookie, ...headers } });
  const [response] = await once(sent.end(method === "POST" ? "replicas=0" : undefined), "response");
  return response.resume();
}

test("a link works once, and no token is in the log", async (t) => {
  const link = world.dashboard.link();
  const first = await open(t, link, await newContext());
  await sees(first.locator("h1"), "Overview");
  const second = await open(t, link, await newContext());
  await sees(second, "This link has been used");
  await second.goto(`${world.dashboard.url}/workloads`);
  await sees(second, "Each link works once.");
  const secrets = [new URL(link).searchParams.get("token"), (await first.context().cookies())[0].value];
  assert.deepEqual(secrets.filter((secret) => world.dashboard.stderr.includes(secret)), []);
});

test("another origin and a foreign Host are refused, though they have the cookie", async () => {
  const own = await request("GET", "/", {});
  assert.equal(own.statusCode, 200);
  assert.match(own.headers["content-security-policy"], /^default-src 'none'; script-src 'self'; style-src 'self';/);
  const foreign = { origin: "http://127.0.0.1:1" };
  const upgrade = { ...foreign, connection: "Upgrade", upgrade: "websocket", "sec-websocket-key": "AAAAAAAAAAAAAAAAAAAAAA==" };
  assert.equal((await request("GET", "/", { host: "rebound.example" })).statusCode, 403);
  assert.equal((await request("POST", "/resources/deployments.apps/shop/web/scale", foreign)).statusCode, 403);
  assert.equal((await request("GET", "/resources/pods/shop/analytics/exec", upgrade)).statusCode, 403);
  assert.notEqual(get("deployment", "web").spec.replicas, 0);
});

test("an address that is not loopback needs TLS", () => {
  const run = () => execFileSync(process.env.XEBEC_BINARY, ["dashboard", "--listen", "192.0.2.1:0"], { stdio: "pipe" });
  assert.throws(run, /needs --tls-cert-file/);
});

test("a Secret's summary hides its values", async (t) => {
  const page = await open(t, "/resources/secrets/shop/database-password");
  await sees(page, "13 B, hidden");
  assert.doesNotMatch(await page.content(), new RegExp(`correct-horse|${btoa("correct-hors")}`));
});

test("over TLS a viewer signs in with a token, and sees no action and no Secret", async (t) => {
  const dir = mkdtempSync(`${tmpdir()}/xebec-dashboard-`);
  t.after(() => rmSync(dir, { recursive: true }));
  const subject = "-subj /CN=dashboard -addext subjectAltName=IP:127.0.0.1";
  const words = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes ${subject} -keyout key -out cert`;
  execFileSync("openssl", words.split(" "), { cwd: dir, stdio: "pipe" });
  const team = await startDashboard("--tls-cert-file", `${dir}/cert`, "--tls-private-key-file", `${dir}/key`);
  const page = await open(t, "/workloads", await newContext(team.url));
  const signIn = async (token) => {
    await page.getByLabel("Bearer token").fill(token);
    await click(page, "Sign in");
  };
  await signIn("not-a-token");
  await sees(page, "does not accept this token");
  await screenshot(page, "sign in");
  const token = kubectl(["create", "token", "-n", "shop", "viewer"]);
  await signIn(token);
  await sees(page.locator("#trees"), "web");
  await sees(page, "system:serviceaccount:shop:viewer");

  const pod = get("pods", "-l", "app=web").items[0].metadata.name;
  const objects = ["deployments.apps/shop/web", `pods/shop/${pod}`, "pods/shop/analytics", "configmaps"].map((path) => `/resources/${path}`);
  for (const path of ["/", "/control-plane", "/resources", "/search?q=database", ...objects]) {
    assert.equal((await page.goto(path)).status(), 200, path);
    await screenshot(page, `viewer ${path}`);
    assert.equal(await page.locator("main button").count(), 0, path);
    assert.equal(await page.getByRole("link", { name: /^(Secrets|Edit|Terminal|Create|database-password)$/ }).count(), 0, path);
  }
  for (const path of ["secrets", "secrets/shop/database-password/yaml", `pods/shop/${pod}/terminal`]) {
    assert.equal((await page.goto(`/resources/${path}`)).status(), 403, path);
  }
  const scale = (url) => fetch(url, { method: "POST", body: "replicas=0" }).then((response) => response.status);
  assert.equal(await page.evaluate(scale, `${objects[0]}/scale`), 403);

  const other = await open(t, "/", page.context());
  await click(page, "Sign out");
  await sees(other, "You are signed out.");
  await eventually("the cookie is gone", async () => !(await page.context().cookies()).length);
  assert.ok(!(team.stdout + team.stderr).includes(token));
});
