// Put the server's HTML into the page by changing only the nodes that differ, so that focus, text selection and
// scroll positions survive an update.

// This is the only place where text becomes markup. The server has escaped everything that came from the cluster.
const policy = window.trustedTypes?.createPolicy("fragments", { createHTML: (html) => html });

const htmlById = new Map();
const applied = new WeakMap();

/** `changed` has the HTML of fragments by id, and `ids` lists all of the page's fragments, parents first. */
export function applyFragments(changed, ids) {
  for (const [id, html] of Object.entries(changed)) htmlById.set(id, html);
  const current = new Set(ids);
  for (const id of htmlById.keys()) if (!current.has(id)) htmlById.delete(id);

  const focused = document.activeElement;
  for (const id of ids) {
    // An unchanged fragment must be applied too if its element is new.
    const element = document.getElementById(id);
    const html = htmlById.get(id);
    if (!element || applied.get(element) === html) continue;
    applied.set(element, html);
    morphChildren(element, parse(html, element));
  }
  // Moving an element takes the focus from it.
  if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true });
}

function parse(html, parent) {
  const template = document.createElement("template");
  const isSvg = parent instanceof SVGElement;
  const source = isSvg ? `<svg>${html}</svg>` : html;
  template.innerHTML = policy ? policy.createHTML(source) : source;
  return isSvg ? template.content.firstChild : template.content;
}

function keyOf(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return null;
  return node.getAttribute("id") ?? node.getAttribute("data-key") ?? node.getAttribute("data-logs") ?? actionKey(node);
}

/** A focused button must never turn into the button of another action. */
function actionKey(element) {
  return element.hasAttribute("data-action") ? `action:${element.getAttribute("data-action")}` : null;
}

function morphChildren(parent, wanted) {
  // Old children by their key or, without one, by their name, each in document order.
  const candidates = new Map();
  const slot = (node) => `${node.nodeName} ${keyOf(node) ?? ""}`;
  for (let node = parent.lastChild; node; node = node.previousSibling) {
    const name = slot(node);
    if (candidates.has(name)) candidates.get(name).push(node);
    else candidates.set(name, [node]);
  }
  const children = Array.from(wanted.childNodes, (source) => {
    const old = candidates.get(slot(source))?.pop();
    if (old) morph(old, source);
    return old ?? source;
  });
  for (const unused of candidates.values()) for (const node of unused) node.remove();
  let next = parent.firstChild;
  for (const child of children) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
}

function morph(node, source) {
  if (node.nodeType !== Node.ELEMENT_NODE) {
    if (node.nodeValue !== source.nodeValue) node.nodeValue = source.nodeValue;
    return;
  }
  const isField = node instanceof HTMLInputElement || node instanceof HTMLSelectElement;
  const value = isField ? source.value : null;
  if (!node.isEqualNode(source)) {
    copyAttributes(node, source);
    if (!source.hasAttribute("data-fragment") && !source.hasAttribute("data-logs")) {
      applied.delete(node);
      morphChildren(node, source);
    }
  }
  if (isField && node !== document.activeElement && node.value !== value) node.value = value;
}

function copyAttributes(element, source) {
  const isTheUsers = (name) => name === "open" && element instanceof HTMLDetailsElement;
  for (const name of element.getAttributeNames()) {
    if (!source.hasAttribute(name) && !isTheUsers(name)) element.removeAttribute(name);
  }
  for (const { name, value } of source.attributes) {
    if (element.getAttribute(name) !== value && !isTheUsers(name)) element.setAttribute(name, value);
  }
}
