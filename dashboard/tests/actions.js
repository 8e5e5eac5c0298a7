// The actions change the cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { click, eventually, get, kubectl, open, screenshot, sees } from "./world.js";

const WEB = "/resources/deployments.apps/shop/web";

async function confirm(page, action) {
  await click(page, action);
  await click(page.getByRole("dialog"), action);
}

test("a Deployment is scaled with the keyboard alone, and the page follows", async (t) => {
  const page = await open(t, WEB);
  await page.locator("body[data-live]").waitFor();
  await eventually("Scale has the focus", async () => {
    await page.keyboard.press("Tab");
    return page.evaluate(() => document.activeElement.textContent === "Scale");
  });
  for (const key of ["Enter", "ArrowUp"]) await page.keyboard.press(key);
  await screenshot(page, "dialog");
  await page.keyboard.press("Enter");
  await sees(page.locator("#rollout"), "Ready 3 of 3");
  assert.equal(get("deployment", "web").spec.replicas, 3);
});

test("a Deployment is restarted, and rolled back", async (t) => {
  const page = await open(t, WEB);
  const annotations = () => get("deployment", "web").spec.template.metadata.annotations;
  await confirm(page, "Restart");
  await sees(page.locator("#revision-2"), "current");
  assert.ok(annotations()["kubectl.kubernetes.io/restartedAt"]);
  await confirm(page.locator("#revision-1"), "Roll back");
  await sees(page.locator("#revision-3"), "current");
  assert.equal(annotations(), undefined);
  kubectl(["rollout", "status", "-n", "shop", "deployment/web", "--timeout=120s"]);
  await sees(page.locator("#events"), "ScalingReplicaSet");
});

test("the editor shows errors at their lines, and a diff before it saves", async (t) => {
  const page = await open(t, `${WEB}/edit`);
  const [editor, save] = [page.getByLabel("Manifest"), page.getByRole("button", { name: "Save" })];
  const original = await editor.inputValue();
  await editor.fill(original.replace("replicas: 3", "replicas: -1"));
  await click(page, "Preview changes");
  await sees(page.locator("#result"), "must be greater than or equal to 0");
  const line = original.split("\n").indexOf("  replicas: 3") + 1;
  assert.deepEqual(await page.locator(".gutter .invalid").allTextContents(), [String(line)]);
  assert.ok(await save.isDisabled());
  await screenshot(page, "editor with an error");
  await editor.fill(original.replace("replicas: 3", "replicas: 2"));
  await click(page, "Preview changes");
  await sees(page.locator("ins"), "replicas: 2");
  await screenshot(page, "editor with a diff");
  assert.equal(get("deployment", "web").spec.replicas, 3);
  await save.click();
  await sees(page, "Saved Deployment web.");
  assert.equal(get("deployment", "web").spec.replicas, 2);
});

test("the editor does not overwrite another person's change", async (t) => {
  const page = await open(t, "/resources/configmaps/shop/settings/edit");
  const editor = page.getByLabel("Manifest");
  await editor.fill((await editor.inputValue()).replace("currency: EUR", "currency: USD"));
  kubectl(["patch", "-n", "shop", "configmap", "settings", "-p", '{"data":{"currency":"CHF"}}']);
  await click(page, "Preview changes");
  await sees(page, "changed by someone else");
  assert.match(await editor.inputValue(), /currency: USD/);
});

test("an object is created and deleted", async (t) => {
  const page = await open(t, "/resources/configmaps?namespace=shop");
  await page.getByRole("link", { name: "Create" }).click();
  await page.getByLabel("Manifest").fill("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: draft}\n");
  await click(page, "Preview changes");
  await click(page, "Save");
  await sees(page, "Created ConfigMap draft.");
  await confirm(page, "Delete");
  await sees(page, "Deleted ConfigMap draft.");
  assert.throws(() => get("configmap", "draft"), /NotFound/);
});

test("a drain evicts a pod without a controller only with consent", async (t) => {
  const node = get("pod", "importer").spec.nodeName;
  const page = await open(t, `/resources/nodes/-/${node}`);
  await screenshot(page, "node");
  await confirm(page, "Drain");
  await sees(page, "no pod was evicted: shop/importer has no controller");
  await page.getByLabel("emptyDir").check();
  await page.getByLabel("without a controller").check();
  await click(page.getByRole("dialog"), "Drain");
  await eventually("the node is empty", () => !get("pods", "--field-selector", `spec.nodeName=${node}`).items.length);
  await confirm(page, "Uncordon");
  await sees(page.locator(".heading"), "Ready");
  await confirm(page, "Cordon");
  await sees(page.locator(".heading"), "Cordoned");
  kubectl(["uncordon", node]);
});
