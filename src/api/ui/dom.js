// Makes elements, and changes a shown tree into a new one.
//
// Strings only ever become text nodes or attribute values. A patch keeps every element that is still wanted, so focus,
// selection, typed text and scroll positions survive it.

const SVG = new Set(["svg", "g", "rect", "line", "path", "circle", "text", "title"]);

/** @typedef {(event: Event) => unknown} Handler */

/** @type {WeakMap<Node, Record<string, Handler>>} */
const handlers = new WeakMap();

/** @param {Event} event */
function dispatch(event) {
  handlers.get(/** @type {Node} */ (event.currentTarget))?.[event.type]?.(event);
}

/**
 * @param {Node} node
 * @param {Record<string, Handler>} byType
 */
function listen(node, byType) {
  handlers.set(node, byType);
  for (const type of Object.keys(byType)) node.addEventListener(type, dispatch);
}

/**
 * @param {string} selector a tag with classes, such as `td.number`
 * @param {Record<string, Maybe<string | number | boolean | Handler>>} attributes `key` identifies it among its siblings
 * @param {Child[]} children
 */
export function h(selector, attributes = {}, ...children) {
  const [tag, ...classes] = selector.split(".").filter(Boolean);
  const element = SVG.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  /** @type {Record<string, Handler>} */
  const byType = {};
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") byType[name.slice(2)] = value;
    else if (value != null && value !== false)
      element.setAttribute(name === "key" ? "data-key" : name, value === true ? "" : `${value}`);
  }
  listen(element, byType);
  append(element, children);
  return element;
}

/**
 * @param {Element} parent
 * @param {Child} child
 */
function append(parent, child) {
  if (Array.isArray(child)) child.forEach((each) => append(parent, each));
  else if (child != null && child !== false && child !== "") parent.append(child instanceof Node ? child : `${child}`);
}

/** @param {Node} node */
const identity = (node) => `${node.nodeName} ${node instanceof Element ? (node.getAttribute("data-key") ?? "") : ""}`;

/**
 * Makes the children of `shown` equal to those of `wanted`.
 * @param {Element} shown
 * @param {Element} wanted
 */
export function patch(shown, wanted) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const old of shown.childNodes) unused.set(identity(old), [...(unused.get(identity(old)) ?? []), old]);
  const children = [...wanted.childNodes].map((fresh) => {
    const old = unused.get(identity(fresh))?.shift();
    if (old) update(old, fresh);
    return old ?? fresh;
  });
  for (const left of unused.values()) left.forEach((old) => old.remove());
  children.forEach((child, place) => {
    if (shown.childNodes[place] !== child) shown.insertBefore(child, shown.childNodes[place] ?? null);
  });
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function update(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  // The user opens and closes a `details`.
  for (const name of old.getAttributeNames())
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  if (old instanceof HTMLInputElement && old.hasAttribute("data-controlled"))
    old.checked = fresh.hasAttribute("checked");
  listen(old, handlers.get(fresh) ?? {});
  patch(old, fresh);
}
