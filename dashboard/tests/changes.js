// The journal shows who changed what.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { test } from "node:test";
import { MARKUP, click, eventually, kubectl, newContext, open, screenshot, sees, startDashboard, world } from "./world.js";

const CHECKOUT = "/resources/deployments.apps/payments/checkout";
const words = (text) => text.split(" ");

/** A kubeconfig with a client certificate for a new user. */
function kubeconfigOf(t, name) {
  const dir = mkdtempSync(`${tmpdir()}/xebec-dashboard-`);
  t.after(() => rmSync(dir, { recursive: true }));
  const generate = `req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=${name} -keyout key`;
  const request = execFileSync("openssl", words(generate), { cwd: dir, stdio: "pipe" }).toString("base64");

  const spec = { request, signerName: "kubernetes.io/kube-apiserver-client", usages: ["client auth"] };
  const csr = { apiVersion: "certificates.k8s.io/v1", kind: "CertificateSigningRequest", metadata: { name }, spec };
  kubectl(words("create -f -"), JSON.stringify(csr));
  kubectl(["certificate", "approve", name]);
  kubectl(["wait", `csr/${name}`, "--for=jsonpath={.status.certificate}", "--timeout=120s"]);

  const config = JSON.parse(kubectl(words("config view --raw --flatten --minify -o json")));
  const certificate = kubectl(["get", "csr", name, "-o", "jsonpath={.status.certificate}"]);
  config.users[0].user = { "client-certificate-data": certificate, "client-key": `${dir}/key` };
  writeFileSync(`${dir}/kubeconfig`, JSON.stringify(config));
  return `${dir}/kubeconfig`;
}

/** kubectl as a new administrator. */
function administrator(t, name) {
  kubectl(words(`create clusterrolebinding ${name} --clusterrole cluster-admin --user ${name}`));
  const kubeconfig = kubeconfigOf(t, name);
  return (command) => kubectl(["--kubeconfig", kubeconfig, ...words(command)]);
}

/** The newest row that has all of these texts. */
const row = (root, ...texts) => texts.reduce((rows, hasText) => rows.filter({ hasText }), root.locator(".change")).first();

test("the timeline shows an edit and a namespace's deletion as they happen", async (t) => {
  const [alice, bob] = [administrator(t, "alice"), administrator(t, "bob")];
  kubectl(words("apply -f -"), readFileSync(new URL("payments.yaml", import.meta.url), "utf8"));
  kubectl(words("rollout status -n payments deployment/checkout --timeout=120s"));
  const page = await open(t, "/");
  await page.getByRole("link", { name: "Changes", exact: true }).click();
  await sees(page.locator("h1"), "Changes");

  alice(`patch -n payments secret api-key -p {"stringData":{"key":"second-key"}}`);
  bob("set resources -n payments deployment/checkout --limits memory=64Mi");
  bob("scale -n payments deployment/checkout --replicas 2");
  kubectl(words("rollout status -n payments deployment/checkout --timeout=120s"));
  alice("delete namespace staging");

  const edit = row(page, "bob", "checkout", "memory");
  await sees(edit.locator("del"), /^- .*128Mi/);
  await sees(edit.locator("ins"), /^\+ .*64Mi/);
  await sees(edit, /kubectl\/v\S+ · [\d.]+/);
  await row(page, "alice", "api-key").waitFor();
  assert.doesNotMatch(await page.content(), new RegExp(`first-key|second-key|${btoa("first-key")}|${btoa("second-ke")}`));

  const deletion = row(page, "alice", "deleted", "staging");
  await deletion.locator("summary").click();
  await sees(deletion.locator(".consequences"), "secrets");
  await sees(deletion.locator(".consequences"), "services");
  await screenshot(page, "changes");
  await page.emulateMedia({ colorScheme: "dark" });
  await screenshot(page, "changes dark");

  await world.context.grantPermissions(["clipboard-read", "clipboard-write"]);
  await click(deletion, "Copy");
  await sees(page.locator("#toast"), "Copied");
  assert.match(await page.evaluate(() => navigator.clipboard.readText()), /^xebec undo --change \d+$/);
  await deletion.getByRole("link", { name: "List them" }).click();
  await page.waitForURL(/change=\d+/);
  await row(page, "deleted", "prices").waitFor();
});

test("the timeline's conditions are in its URL, and a wrong one is named", async (t) => {
  const page = await open(t, "/changes?namespace=payments");
  await page.getByLabel("User").fill("bob");
  await page.getByLabel("Kind").fill("deploy");
  await page.getByLabel("Since").fill("1h");
  await click(page, "Apply");
  await page.waitForURL(/namespace=payments.*user=bob/);
  await row(page, "bob", "replicas").waitFor();
  assert.equal(await page.locator(".change", { hasText: "alice" }).count(), 0);

  await page.getByLabel("Since").fill("soon");
  await click(page, "Apply");
  await sees(page.getByRole("alert"), 'invalid time "soon"');
});

test("an object has its history, in which markup stays text", async (t) => {
  kubectl(["annotate", "-n", "payments", "deployment/checkout", `note=${MARKUP}`]);
  const page = await open(t, CHECKOUT);
  await row(page.locator("#history"), "bob", "replicas").waitFor();
  await sees(page.locator("#history ins"), "<script>window.injected=1</script>");
  assert.equal(await page.locator("main img").count(), 0);
});

test("a deleted object's page says who deleted it", async (t) => {
  const page = await open(t, "/resources/configmaps/staging/prices");
  await sees(page.locator("h1"), "Not found");
  await row(page.locator("#deleted"), "alice", "deleted", "staging").waitFor();
});

test("a failing workload and its pod have what changed before", async (t) => {
  kubectl(words(`patch -n payments configmap gateway -p {"data":{"CURRENCY":"XXX"}}`));
  kubectl(words("rollout restart -n payments deployment/checkout"));
  const page = await open(t, CHECKOUT);
  const card = page.locator("#changed-before-it-failed");
  await row(card, "checkout", "restartedAt").waitFor();
  await row(card, "gateway", "XXX").waitFor();
  await screenshot(page, "changed before it failed");

  const pods = () => JSON.parse(kubectl(words("get pods -n payments -o json"))).items;
  const crashed = await eventually("a pod restarts", () => pods().find((pod) => pod.status.containerStatuses?.[0].restartCount));
  await page.goto(`/resources/pods/payments/${crashed.metadata.name}`);
  await sees(card, "What it refers to");
  await row(card, "gateway", "XXX").waitFor();
  kubectl(words("scale -n payments deployment/checkout --replicas 0"));
});

test("the timeline needs its permission, and shows only what the user may list", async (t) => {
  const grant = (role) => kubectl(words(`create rolebinding ${role} -n payments --role ${role} --user carol`));
  grant("read-deployments");
  const dashboard = await startDashboard("--kubeconfig", kubeconfigOf(t, "carol"));
  const page = await open(t, dashboard.link(), await newContext(dashboard.url));
  assert.equal((await page.goto("/changes?namespace=payments")).status(), 403);
  await sees(page, "You need list on changes.xebec.io in payments.");
  assert.equal((await page.goto(CHECKOUT)).status(), 200);
  await page.locator("body[data-live]").waitFor();
  assert.equal(await page.locator(".change").count(), 0);

  grant("read-changes");
  await page.goto("/changes?namespace=payments&since=1h");
  await row(page, "bob", "checkout").waitFor();
  assert.doesNotMatch(await page.locator("#changes").textContent(), /api-key|gateway|staging|xebec undo/);
  dashboard.child.kill();
});
