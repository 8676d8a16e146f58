// Elements, marks and formats. Strings only ever become text nodes or attribute values.

export const $ = id => document.getElementById(id);

function build(element, attributes, children) {
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (typeof value === 'function') element[key] = value;
    else element.setAttribute(key, value);
  }
  element.append(...children.flat(Infinity).filter(Boolean));
  return element;
}
export const html = (tag, attributes, ...children) => build(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => build(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);

// put gives an element new children. It replaces only what differs, so focus and selection survive.
// An element with a data-key keeps the focus even if it moves to another position.
export function put(id, ...children) {
  const key = $(id).contains(document.activeElement) && document.activeElement.dataset.key;
  update($(id), build($(id).cloneNode(false), {}, children));
  if (key && document.activeElement.dataset.key !== key) {
    [...$(id).querySelectorAll('[data-key]')].find(element => element.dataset.key === key)?.focus({preventScroll: true});
  }
}

function update(old, next) {
  const children = [...next.childNodes];
  children.forEach((child, i) => {
    const present = old.childNodes[i];
    if (!present) old.append(child);
    else if (present.cloneNode(false).isEqualNode(child.cloneNode(false))) update(present, child);
    else {
      const focused = present === document.activeElement;
      present.replaceWith(child);
      if (focused) child.focus?.({preventScroll: true});
    }
  });
  while (old.childNodes.length > children.length) old.lastChild.remove();
}

// clean shows characters as codes if they do not print or change the direction of reading.
export const clean = text => String(text).replace(/[\p{C}\p{Zl}\p{Zp}]/gu, c => '\\u' + c.codePointAt(0).toString(16).padStart(4, '0'));

export function clip(text, most) {
  const all = [...clean(text)];
  return (all.length <= most ? all : [...all.slice(0, most - 5), '…', ...all.slice(-4)]).join('');
}

export const name = text => html('bdi', {title: clean(text)}, clip(text, 48));

export const nameList = names => names.map((each, i) => [i > 0 && ', ', name(each)]);

// sentence renders a text of the agent, which has its names between backquotes.
export const sentence = (text = '') => text.split('`').map((part, i) => i % 2 ? name(part) : withFlags(clean(part)));

// withFlags keeps a line from breaking inside a --flag.
const withFlags = text => text.split(/(--[a-z-]+)/).map((part, i) => i % 2 ? name(part) : part);

export const dim = (...text) => html('p', {class: 'dim'}, text);

export const moreButton = (list, isShowingAll, total, onclick) =>
  html('button', {class: 'more', 'data-key': 'more ' + list, onclick}, isShowingAll ? 'Show fewer' : `Show all ${number(total)}`);

export function commandBox(command) {
  const unbroken = command.split(' ').map((word, i) => [i > 0 && ' ', html('span', {}, word)]);
  return html('div', {class: 'cmd'}, html('code', {}, unbroken), html('button', {'data-key': 'copy ' + command, onclick: copy}, 'Copy'));
}

// copy selects the command, too: plain HTTP to another host has no clipboard.
async function copy({target}) {
  getSelection().selectAllChildren(target.previousSibling);
  try {
    await navigator.clipboard.writeText(target.previousSibling.textContent);
    target.textContent = 'Copied';
  } catch {
    target.textContent = 'Selected';
  }
}

export const words = code => clean(code).replaceAll('_', ' ');
export const number = n => n && n < 10 && n % 1 ? n.toFixed(1) : Math.round(n).toLocaleString('en');
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? '' : 's'}`;
export const millis = v => v < 1000 ? v.toFixed(v < 1 ? 2 : v < 10 ? 1 : 0) + ' ms' : (v / 1000).toFixed(1) + ' s';
export const bytes = n => n < 1024 ? n + ' B' : n < 2 ** 20 ? number(n / 1024) + ' KiB' : number(n / 2 ** 20) + ' MiB';
export const clock = time => new Date(time).toTimeString().slice(0, 8);

// Times are the agent's: its clock and the browser's may differ.
let skew = 0;
export const setNow = time => { skew = Date.now() - new Date(time); };

export const ago = time => age(Math.max(0, (Date.now() - skew - new Date(time)) / 1000));

export function age(seconds) {
  const [size, unit] = seconds < 60 ? [1, 's'] : seconds < 3600 ? [60, 'min'] : seconds < 172800 ? [3600, 'h'] : [86400, 'd'];
  return `${Math.round(seconds / size)} ${unit}`;
}

// The kinds of node, the most urgent first. Their marks differ by shape, not only by colour.
export const kinds = {
  failed: {label: 'failed', path: 'M2.2.4 6 4.2 9.8.4l1.8 1.8L7.8 6l3.8 3.8-1.8 1.8L6 7.8l-3.8 3.8L.4 9.8 4.2 6 .4 2.2z'},
  FAIL: {label: 'unhealthy', path: 'M3.5 0h5L12 3.5v5L8.5 12h-5L0 8.5v-5zM5 2.3V7h2V2.3zM5 8v1.8h2V8z'},
  WARN: {label: 'with a warning', path: 'M6 .5 11.7 11H.3z'},
  relay: {label: 'healthy, relayed', path: 'M6 0l6 6-6 6-6-6zM6 3.4 3.4 6 6 8.6 8.6 6z'},
  well: {label: 'healthy', path: 'M6 1a5 5 0 1 0 .01 0z'},
  away: {label: 'away', path: 'M5 .6A5.5 5.5 0 1 0 11.4 7 4.6 4.6 0 0 1 5 .6z'},
  left: {label: 'left', path: 'M6 .5a5.5 5.5 0 1 0 .01 0zM6 2.3a3.7 3.7 0 1 1-.01 0z'},
  lost: {label: 'unknown', path: 'M1 5h10v2H1z'},
};

// kindOf classifies a member. Only the doctor's findings mark a live member as unhealthy, so the list agrees with the headline.
export function kindOf(m) {
  if (m.away) return 'away';
  if (m.status !== 'alive') return m.status;
  return m.result ?? (m.via ? 'relay' : 'well');
}

export const isLeaf = m => m.leaf && m.status === 'alive';
export const homesOf = m => m.homes?.length ? nameList(m.homes) : 'no home';

// wayOf says how this node's latest connection to a member was made. The usual address goes without saying.
export function wayOf({way, addr, leaf}) {
  if (!way) return '–';
  if (way.via) return `via ${clean(way.via)}`;
  return clean(way.kind === 'direct' && (leaf || way.addr !== addr) ? `direct, ${way.addr}` : way.kind);
}

const urgency = Object.keys(kinds);
export const byUrgency = (a, b) => urgency.indexOf(kindOf(a)) - urgency.indexOf(kindOf(b));

export const shape = (kind, attributes) => svg('path', {d: kinds[kind].path, fill: 'currentColor', 'fill-rule': 'evenodd', ...attributes});
export const mark = (kind, className = 'mk ' + kind) => svg('svg', {class: className, viewBox: '0 0 12 12', 'aria-hidden': true}, shape(kind));
