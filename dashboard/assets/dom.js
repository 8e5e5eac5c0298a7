// Finding elements, and patching the document to match new HTML.

/**
 * The element that a selector must find.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @param {ParentNode} [root]
 * @returns {T}
 */
export function find(selector, type, root = document) {
  const element = root.querySelector(selector);
  if (!(element instanceof type)) throw new Error(`no ${type.name} matches ${selector}`);
  return element;
}

/**
 * Changes the URL's parameters without loading it; an empty value removes one.
 * @param {Record<string, string>} changes
 * @returns {void}
 */
export function setParameters(changes) {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  history.replaceState(null, "", url);
}

/**
 * @param {HTMLInputElement | HTMLSelectElement} control
 * @returns {string}
 */
export function valueOf(control) {
  return control instanceof HTMLInputElement && control.type === "checkbox" && !control.checked ? "" : control.value;
}

/**
 * Whether a control's value differs from the one in the page's HTML.
 * @param {Element} control
 * @returns {boolean}
 */
export function isEdited(control) {
  if (control instanceof HTMLSelectElement) {
    const initial = [...control.options].find((option) => option.defaultSelected) ?? control.options[0];
    return initial?.selected === false;
  }
  if (!(control instanceof HTMLInputElement)) return false;
  return control.type === "checkbox" ? control.checked !== control.defaultChecked : control.value !== control.defaultValue;
}

/**
 * Makes an element's content match HTML from the server. Nodes are kept where they can be, and with them the focus, the
 * selection, typed text and what is unfolded. An element with `data-keep` belongs to a script, and is left alone.
 * @param {Element} element
 * @param {string} html
 * @returns {void}
 */
export function patch(element, html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  patchChildren(element, template.content);
}

/**
 * @param {Node} node
 * @returns {string}
 */
function idOf(node) {
  return node instanceof Element ? (node.getAttribute("id") ?? "") : "";
}

/**
 * @param {Node} parent
 * @param {Node} wanted
 * @returns {void}
 */
function patchChildren(parent, wanted) {
  const byId = new Map([...parent.childNodes].filter(idOf).map((node) => [idOf(node), node]));
  const wantedIds = new Set([...wanted.childNodes].map(idOf));
  // Removed first, so that the nodes after them need not move, which would take their focus.
  for (const [id, node] of byId) if (!wantedIds.has(id)) node.remove();
  let next = parent.firstChild;
  for (const node of [...wanted.childNodes]) {
    const id = idOf(node);
    const old = id ? byId.get(id) : next && !idOf(next) ? next : undefined;
    byId.delete(id);
    if (!old || old.nodeName !== node.nodeName) {
      parent.insertBefore(node, next);
      continue;
    }
    while (next && next !== old && !idOf(next)) next = removeAndStep(next);
    if (old === next) next = old.nextSibling;
    else parent.insertBefore(old, next);
    patchNode(old, node);
  }
  while (next) next = removeAndStep(next);
}

/**
 * @param {ChildNode} node
 * @returns {ChildNode | null}
 */
function removeAndStep(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

/**
 * @param {Node} old
 * @param {Node} wanted
 * @returns {void}
 */
function patchNode(old, wanted) {
  if (!(old instanceof Element && wanted instanceof Element)) {
    if (old.nodeValue !== wanted.nodeValue) old.nodeValue = wanted.nodeValue;
    return;
  }
  // An open dialog keeps what the user was asked to confirm.
  if (old.hasAttribute("data-keep") || old.matches("dialog[open]")) return;
  for (const name of new Set([...old.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    if (name === "open" || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
  patchChildren(old, wanted);
}
