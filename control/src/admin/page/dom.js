// Creates elements, and applies a new rendering to the document. Data is always inserted as text, never as markup.

/**
 * @param {string} name A tag, optionally with classes, as in `p.note.dim`.
 * @param {Content[]} children
 */
export function element(name, ...children) {
  const [tag, ...classes] = name.split(".");
  const created = document.createElement(tag);
  if (classes.length) created.classList.add(...classes);
  append(created, children);
  return created;
}

/** @param {Element} parent @param {Content} content */
function append(parent, content) {
  if (Array.isArray(content)) content.forEach(child => append(parent, child));
  else if (content instanceof Node) parent.append(content);
  else if (content || content === 0) parent.append(String(content));
}

/**
 * @template {Element} T
 * @param {Record<string, string | number>} attributes @param {T} target
 */
export function withAttributes(attributes, target) {
  for (const [name, value] of Object.entries(attributes)) target.setAttribute(name, String(value));
  return target;
}

/**
 * Gives an element an identity among its siblings, so that `update` never reuses it for another subject.
 * @param {string | number} key @param {HTMLElement} target
 */
export function keyed(key, target) {
  return withAttributes({ "data-key": key }, target);
}

/**
 * Makes the children of `shown` equal to those of `fresh`. Nodes are changed in place, so that a refresh preserves the
 * focus, the selection, typed text and scroll positions.
 * @param {Element} shown @param {Element} fresh
 */
export function update(shown, fresh) {
  const existing = childrenByIdentity(shown);
  const wanted = childrenByIdentity(fresh);
  for (const [identity, node] of existing) {
    if (!wanted.has(identity)) node.remove();
  }
  let next = shown.firstChild;
  for (const [identity, model] of wanted) {
    const node = existing.get(identity) ?? model;
    if (node !== model) updateNode(node, model);
    // A node that moves loses its focus and selection. It stays, and later steps move the skipped siblings behind it.
    const staysInPlace = node === next || (isInUse(node) && next !== null && precedes(next, node));
    if (staysInPlace) next = node.nextSibling;
    else shown.insertBefore(node, next);
  }
}

/** @param {Element} parent */
function childrenByIdentity(parent) {
  /** @type {Map<string, ChildNode>} */
  const children = new Map();
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const node of parent.childNodes) {
    const key = node instanceof Element ? node.getAttribute("data-key") ?? (node.id || node.classList[0]) : "";
    const kind = `${node.nodeName} ${key}`;
    const count = counts.get(kind) ?? 0;
    counts.set(kind, count + 1);
    children.set(`${count} ${kind}`, node);
  }
  return children;
}

/** @param {Node} first @param {Node} second */
function precedes(first, second) {
  return Boolean(first.compareDocumentPosition(second) & Node.DOCUMENT_POSITION_FOLLOWING);
}

/** @param {Node} node */
function isInUse(node) {
  return node.contains(document.activeElement) || node.contains(getSelection()?.anchorNode ?? null);
}

/** @param {Node} node @param {Node} model */
function updateNode(node, model) {
  if (node instanceof Text && model instanceof Text) updateText(node, model.data);
  if (!(node instanceof Element && model instanceof Element)) return;
  for (const name of node.getAttributeNames()) {
    if (!model.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of model.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  // A handler refers to the data of its rendering, such as the number of the wave.
  if (node instanceof HTMLElement && model instanceof HTMLElement) node.onclick = model.onclick;
  update(node, model);
}

/**
 * Replaces only the part that differs, so that a counter in a sentence does not clear a selection around it.
 * @param {Text} node @param {string} text
 */
function updateText(node, text) {
  const old = node.data;
  if (old === text) return;
  const shorter = Math.min(old.length, text.length);
  let prefix = 0;
  while (prefix < shorter && old[prefix] === text[prefix]) prefix++;
  let suffix = 0;
  while (prefix + suffix < shorter && old.at(-1 - suffix) === text.at(-1 - suffix)) suffix++;
  node.replaceData(prefix, old.length - prefix - suffix, text.slice(prefix, text.length - suffix));
}
