// Builds and updates elements. Everything from PD goes in as text, never as markup.

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | number | boolean | null | undefined>} Attributes */

/** An element that draws its own content, and is only given the settings of its successor. */
export class Widget extends HTMLElement {
  /** @type {((successor: Widget) => void) | undefined} */
  adopt;
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no element ${id}`);
  return element;
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function make(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    element.setAttribute(name, value === true ? "" : String(value));
  }
  element.append(...toNodes(children));
  return element;
}

/** @param {Child[]} children */
function toNodes(children) {
  return children.flatMap((child) => {
    if (!child) return [];
    return [typeof child === "string" ? document.createTextNode(child) : child];
  });
}

/**
 * Gives an element these children, but changes only what differs: numbers change every second,
 * while focus, selections and scroll positions stay.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function draw(parent, children) {
  const [present, wanted] = [[...parent.childNodes], toNodes(children)];
  wanted.forEach((child, n) => (present[n] ? patch(present[n], child) : parent.append(child)));
  present.slice(wanted.length).forEach((child) => child.remove());
}

/**
 * @param {ChildNode} node
 * @param {Node} model
 */
function patch(node, model) {
  if (node.nodeName !== model.nodeName) {
    node.replaceWith(model);
  } else if (node instanceof Widget && model instanceof Widget) {
    node.adopt?.(model);
  } else if (node instanceof Element && model instanceof Element) {
    const names = new Set([...node.getAttributeNames(), ...model.getAttributeNames()]);
    names.delete("open"); // the reader opens and closes details
    for (const name of names) {
      const value = model.getAttribute(name);
      if (value === null) node.removeAttribute(name);
      else if (value !== node.getAttribute(name)) node.setAttribute(name, value);
    }
    draw(node, [...model.childNodes]);
  } else if (node.nodeValue !== model.nodeValue) {
    node.nodeValue = model.nodeValue;
  }
}

/**
 * A line of PD's, with the names between its backquotes in code font.
 * @param {string} line
 */
export function marked(line) {
  return line.split("`").map((part, n) => (n % 2 ? make("code", {}, part) : part));
}

/**
 * A word with the colour and the symbol of a level.
 * @param {string} level
 * @param {string} text
 */
export function badge(level, text) {
  return make("span", { class: "badge", "data-level": level }, text);
}

/**
 * One figure of a list of class `facts`.
 * @param {string} label
 * @param {string} value
 * @param {Child} [note]
 * @param {boolean} [alarming]
 */
export function fact(label, value, note, alarming) {
  return make("div", {},
    make("dt", {}, label),
    make("dd", { class: alarming ? "value alarming" : "value" }, value),
    make("dd", { class: "note" }, note));
}

/**
 * A table that scrolls sideways where it does not fit. Columns whose title starts with `#` hold
 * numbers.
 * @param {string} label
 * @param {string[]} titles
 * @param {(Child | Child[])[][]} rows
 */
export function table(label, titles, rows) {
  const kinds = titles.map((title) => title.startsWith("#") && "number");
  const head = titles.map((title, n) =>
    make("th", { scope: "col", class: kinds[n] }, title.replace(/^#/, "")));
  const body = rows.map((cells) =>
    make("tr", {}, ...cells.map((cell, n) => make("td", { class: kinds[n] }, ...[cell].flat()))));
  return make("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": label },
    make("table", {}, make("thead", {}, make("tr", {}, ...head)), make("tbody", {}, ...body)));
}

/** @param {...Child} children */
export function quiet(...children) {
  return make("span", { class: "quiet" }, ...children);
}
