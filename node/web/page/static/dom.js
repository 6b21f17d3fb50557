// Updates the document in place, so that focus, selection and scroll positions survive.
// Strings only ever become text nodes or attribute values.

const SVG = 'http://www.w3.org/2000/svg';

// h describes an element: h('a.id', {href}, 'text'). The attributes are optional. `key` identifies a row
// across updates, and `style` is an object.
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const {key, style = {}, ...attributes} = children[0]?.constructor === Object && !children[0].tag ? children.shift() : {};
  attributes.class = [...classes, attributes.class ?? ''].join(' ').trim();
  return {tag, key, style, attributes, children};
}

// draw makes content the children of a region. The row that contains `focused` keeps its place even if it is no
// longer part of content.
export const draw = (region, content, focused = document.activeElement) => patchChildren(region, [content], focused);

// isInUse reports whether the reader points at the rows of a list, or has moved the focus there with Tab. The focus that a
// click leaves behind does not count, nor does the hover that a touch leaves, because the list would then hold still for good.
export const isInUse = region => region.matches('.steady:is(body:not(.touching) :hover, .tabbing :focus-within):has(li, tbody tr)');

const isSelected = node => !getSelection().isCollapsed && getSelection().containsNode(node, true);
const ROW = 'li, tr';

// render is like draw, but spares the reader. A list that is in use keeps its rows and their order, and only their values go on.
// Selected text stays as it is, with its row in a list, and elsewhere with its whole region.
export function render(region, content, focused = document.activeElement) {
  const selected = isSelected(region);
  const held = isInUse(region) || selected && region.matches(`.steady:has(${ROW})`);
  region.classList.toggle('held', held);
  region.classList.toggle('selected', selected);
  if (held) patchInPlace(region, [content], focused);
  else if (!selected) draw(region, content, focused);
}

const keys = new WeakMap();

// keyed returns the children as [key, child].
const keyed = children => children.flat(Infinity).flatMap((child, index) => child || child === 0 ? [[`${child.tag} ${child.key ?? `#${index}`}`, child]] : []);

// patchInPlace adds, removes and moves no row. It marks those that are no longer among the children.
function patchInPlace(parent, children, focused) {
  const wanted = new Map(keyed(children));
  for (const node of [...parent.childNodes]) {
    const child = wanted.get(keys.get(node));
    const isRow = node.matches(ROW);
    if (node.querySelector(ROW)) patchInPlace(node, child?.children ?? [], focused);
    else if (child && !isSelected(node)) patch(node, child, focused);
    else if (!child && isRow) node.classList.add('outdated');
    else if (!child) node.remove();
  }
}

function patchChildren(parent, children, focused) {
  const before = [...parent.childNodes];
  const unused = new Map(before.map(node => [keys.get(node), node]));
  const nodes = keyed(children).map(([key, child]) => {
    const node = unused.get(key) ?? create(parent, child.tag);
    unused.delete(key);
    keys.set(node, key);
    patch(node, child, focused);
    return node;
  });
  const wanted = new Set(nodes);
  before.forEach((node, index) => {
    if (wanted.has(node)) return;
    if (!node.contains(focused)) return node.remove();
    node.classList.add('outdated');
    nodes.splice(index, 0, node);
  });
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next || node.contains(focused)) next = node.nextSibling; // moving a node would blur it
    else parent.insertBefore(node, next);
  }
}

function create(parent, tag) {
  return tag ? document.createElementNS(tag === 'svg' ? SVG : parent.namespaceURI, tag) : new Text();
}

// printable escapes the characters that are invisible or reorder a line. Clients choose some of the texts.
const printable = value => String(value).replace(/(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, c => `\\u${c.codePointAt(0).toString(16).padStart(4, '0')}`);

function patch(node, child, focused) {
  if (!child.tag) {
    if (node.data !== printable(child)) node.data = printable(child);
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!(name in child.attributes)) node.removeAttribute(name);
  }
  for (const [name, value] of Object.entries(child.attributes)) {
    const text = name === 'value' ? String(value) : printable(value);
    if (node.getAttribute(name) !== text) node.setAttribute(name, text);
  }
  for (const [name, value] of Object.entries(child.style)) node.style.setProperty(name, value);
  patchChildren(node, child.children, focused);
}
