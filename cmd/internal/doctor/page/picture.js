// The picture. Each node stands at its median round trip on a logarithmic axis, and nodes without
// one stand apart on the right. Flags name all nodes of a small cluster, and the unwell ones of a large one.

import {$, ago, byUrgency, clip, homesOf, isLeaf, kindOf, millis, name, put, shape, svg, wayOf, words} from './dom.js';

const smallCluster = 24, laneHeight = 19, letterWidth = 7.3, nameWidth = 118, maxStack = 190;

let dots = [], picked;

// drawPicture draws members. tally counts them by kind, and kinds other than only are faded.
export function drawPicture(members, tally, only) {
  const width = $('pic').clientWidth || 800, small = members.length <= smallCluster;
  const measured = members.filter(m => !m.self && m.rtt_median_ms).sort((a, b) => a.rtt_median_ms - b.rtt_median_ms);
  const apart = members.filter(m => !m.self && !m.rtt_median_ms).sort(byUrgency);
  const zone = !apart.length ? 0 : !measured.length ? width - 110 : Math.max(width * .16, nameWidth);

  // The ends move in steps, so that the axis stands still between updates.
  const times = measured.map(m => m.rtt_median_ms);
  const low = Math.floor(3 * Math.log10(Math.min(1, ...times) * .9)) / 3, high = Math.ceil(3 * Math.log10(Math.max(1.5, ...times) * 1.1)) / 3;
  const xOf = time => 46 + (Math.log10(time) - low) / (high - low) * (width - zone - (zone ? 90 : 116));

  // In a large cluster the few unwell nodes have a row of their own, where they stay large.
  const rare = m => !small && (m.self || kindOf(m) !== 'well' && tally[kindOf(m)] <= 5);
  const layout = {measured, apart, rare, small, xOf, zone, zoneX: width - zone};
  let size = small ? 15 : 13;
  do dots = placeDots(layout, --size);
  while (!small && size > 4 && rows() * size > maxStack);
  dots.push({member: members.find(m => m.self), x: 8, y: 0, rare: !small});
  dots.sort((a, b) => a.x - b.x || a.y - b.y);
  let last = -Infinity;
  for (const dot of dots.filter(d => d.rare)) last = dot.x = Math.max(dot.x, last + 14);

  const flags = placeFlags(small, tally, width), rareRow = small ? 0 : 16;
  const axis = Math.max(...flags.map(f => f.lane + 1)) * laneHeight + 8, height = axis + rareRow + rows() * size + 34;
  const line = (d, stroke, more) => svg('path', {d, stroke: `var(--${stroke})`, ...more});
  const parts = [line(`M0 ${axis}H${zone ? width - zone - 18 : width}`, 'dim')];
  const thirds = xOf(2) - xOf(1) > 60; // room for 2 and 5 between the powers of ten
  for (let third = Math.round(3 * low); measured.length && third <= Math.round(3 * high); third++) {
    if (third % 3 && !thirds) continue;
    const time = +(10 ** (third / 3)).toPrecision(1), x = xOf(time);
    parts.push(line(`M${x} ${axis}V${height - 22}`, 'line'),
      svg('text', {class: 'ax', x, y: height - 6, 'text-anchor': 'middle'}, time < 1000 ? `${time} ms` : `${time / 1000} s`));
  }
  if (zone) {
    parts.push(line(`M${width - zone - 4} ${axis}H${width}`, 'dim', {'stroke-dasharray': '3 3'}),
      svg('text', {class: 'ax', x: width - zone, y: height - 6}, 'no round trip'));
  }
  for (const f of flags) {
    const y = axis - f.lane * laneHeight - 10;
    parts.push(line(`M${f.x} ${axis}V${y - 10}`, 'line'), svg('text', {x: f.textX, y, 'font-weight': f.self ? 700 : 400}, f.text));
  }
  dots.forEach((dot, i) => {
    const kind = kindOf(dot.member), scale = dot.rare ? 1 : (size - (size > 6 ? 2 : 1)) / 12;
    dot.transform = `translate(${dot.x - 6 * scale} ${axis + 4 + (dot.rare ? 0 : rareRow + dot.y * size)}) scale(${scale})`;
    parts.push(shape(kind, {class: kind, 'data-i': i, opacity: only && only !== kind ? .2 : 1, transform: dot.transform}));
    if (small && dot.apart) parts.push(svg('text', {x: dot.x + 12, y: axis + 14 + dot.y * size}, clip(dot.member.name, 13)));
  });
  $('pic').setAttribute('viewBox', `0 0 ${width} ${height}`);
  $('pic').style.height = height + 'px';
  $('pic').replaceChildren(...parts);
  pick(dots.find(d => d.member.name === picked));
}

const rows = () => Math.max(1, ...dots.map(d => d.y + 1));

// placeDots stacks dots of one size. x is in pixels, y in rows.
function placeDots({measured, apart, rare, small, xOf, zone, zoneX}, size) {
  const stacks = {}, cell = small ? nameWidth : size, perRow = Math.max(1, Math.floor(zone / cell));
  return [
    ...measured.map(member => {
      const x = xOf(member.rtt_median_ms);
      if (rare(member)) return {member, x, y: 0, rare: true};
      let column = Math.round(x / size);
      while (!small && stacks[column] * size > maxStack && (column + 1) * size < zoneX) column++; // a full stack spills over
      stacks[column] ??= 0;
      return {member, x: column * size, y: stacks[column]++};
    }),
    ...apart.filter(rare).map((member, i) => ({member, x: zoneX + 7 + 16 * i, y: 0, rare: true})),
    ...apart.filter(m => !rare(m)).map((member, i) =>
      ({member, apart: true, x: zoneX + size / 2 + i % perRow * cell, y: Math.floor(i / perRow) * (small ? 1.3 : 1)})),
  ];
}

// placeFlags goes from right to left and puts each flag above those under its text, so no pole crosses a name.
function placeFlags(small, tally, width) {
  const flags = [], named = new Set(['well']);
  for (const dot of dots.toReversed()) {
    const kind = kindOf(dot.member), shared = !small && !dot.rare;
    if (small ? dot.apart : shared && named.has(kind)) continue;
    if (shared) named.add(kind);
    const text = clip(dot.member.name, 16) + (shared ? ` and ${tally[kind] - 1} more` : ''), length = text.length * letterWidth;
    const lane = Math.max(0, ...flags.filter(f => f.textX < dot.x + length + 18).map(f => f.lane + 1));
    flags.push({x: dot.x, textX: Math.min(dot.x + 4, width - length), text, lane, self: dot.member.self});
  }
  return flags;
}

function describe(m) {
  const state = m.self ? 'is this node' : m.status !== 'alive' ? `${m.away ? 'went away' : m.status} ${ago(m.since)} ago` :
    m.rtt_ms ? `last answered in ${millis(m.rtt_ms)}, usually in ${millis(m.rtt_median_ms)}` : 'has not answered a probe yet';
  return [name(m.name), ' at ', name(m.addr), ` ${state}.`, isLeaf(m) && [' It is a leaf, connected through ', homesOf(m), '.'],
    m.way && ` Route: ${wayOf(m)}.`, m.finding && ` Finding: ${words(m.finding)}.`];
}

function pick(dot) {
  picked = dot?.member.name;
  $('pic').querySelector('.at')?.remove();
  if (!dot) return put('say', 'Point at a node, or use the arrow keys, to see its details.');
  $('pic').append(svg('path', {class: 'at', d: 'M-3-3H15V15H-3z', fill: 'none', stroke: 'var(--ink)', 'stroke-width': 1.5,
    transform: dot.transform}));
  put('say', describe(dot.member));
}

$('pic').onpointerover = event => { if (event.target.dataset.i) pick(dots[event.target.dataset.i]); };
$('pic').onkeydown = event => {
  const step = {ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1}[event.key];
  if (!step) return;
  event.preventDefault();
  const at = dots.findIndex(d => d.member.name === picked);
  pick(dots.at(at < 0 ? Math.min(step, 0) : (at + step) % dots.length));
};
