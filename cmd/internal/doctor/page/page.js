// The page draws the View in status.json: the verdict, then what to do, then the evidence.

import {
  $, ago, byUrgency, bytes, clean, clock, commandBox, count, dim, homesOf, html, isLeaf, kindOf, kinds,
  mark, millis, moreButton, name, number, put, sentence, setNow, svg, wayOf, words,
} from './dom.js';
import {drawPicture} from './picture.js';
import {drawReplicas} from './replicas.js';
import {describeProblems, drawWork} from './work.js';

const interval = 2000, timeout = 8000, shortList = 12;

let view;
let lost = false;    // the agent did not answer the last request
let only = '';       // the kind of node that the viewer chose
let showAll = false; // of the list of nodes

const heading = (title, note) => html('h2', {}, title, ' ', html('small', {}, note));
const sum = values => values.reduce((a, b) => a + b, 0);

function draw() {
  $('main').hidden = false;
  $('main').classList.toggle('old', lost);
  drawVerdict();
  drawWork(view);
  drawReplicas(view.replication);
  drawNodes();
  drawReach();
  drawFlows();
  drawLimits();
  drawNotes();
  const passed = view.passed.filter(c => c.result === 'PASS');
  put('checks', `${count(passed.length, 'check')} passed${view.pending ? ' so far' : ''}`);
  put('passed', passed.map(c => html('li', {}, mark('well'), ' ', c.title)));
  put('log', heading('Events'), !view.events.length && dim('None yet.'), html('ul', {class: 'log'}, view.events.map(e =>
    html('li', {}, html('time', {class: 'dim', datetime: e.time}, clock(e.time)), html('span', {}, sentence(e.text))))));
}

function drawVerdict() {
  const level = lost ? 'lost' : view.findings[0]?.result ?? (view.pending ? 'pending' : 'well');
  $('top').className = level;
  put('where', html('b', {}, 'Parley'), view.cluster && [' · cluster ', name(view.cluster)], ', seen from ', name(view.node));
  put('when', lost ? `Last update ${clock(view.now)}, reconnecting` : `Live, ${clock(view.now)}`);
  put('head', mark(kinds[level] ? level : 'lost', ''), html('span', {}, lost ? [name(view.node), ' is not responding'] : sentence(view.verdict)));
  put('sub', lost ? 'This is the last known state. The other nodes may be healthy, so try the page of another node.' :
    [sentence(view.summary), !view.findings.length && describeProblems(view)]);
  document.title = $('head').textContent + ' · Parley';

  let rows = view.findings;
  if (lost) {
    rows = [{
      since: view.now,
      why: 'The agent has exited, is suspended, or is unreachable from this browser.',
      do: 'Check on its machine whether it is running:',
      command: 'parley info',
    }];
  } else if (!rows.length && view.members.length === 1) {
    rows = [{why: 'No other node has joined yet.', do: 'Start a second node:', command: `parley agent --name NAME --join '${view.members[0].addr}'`}];
  }
  put('todo', rows.map((f, i) => findingRow(f, i > 0))); // the first title is the headline
}

// Notes call for no action, so they stay folded.
function drawNotes() {
  $('noted').hidden = !view.notes.length;
  put('note-count', count(view.notes.length, 'note'));
  put('notes', view.notes.map(note => findingRow(note, true)));
}

function findingRow(f, withTitle) {
  const title = withTitle && html('h3', {}, mark(kinds[f.result] ? f.result : 'lost'), ' ', sentence(f.title));
  const origin = dim(f.code && html('code', {}, f.code), f.code && f.since && ' · ', f.since && `since ${clock(f.since)}, ${ago(f.since)} ago`);
  return html('li', {},
    html('div', {}, title, html('p', {}, sentence(f.why)), origin),
    html('div', {}, html('p', {}, sentence(f.do)), f.command && commandBox(f.command)));
}

function drawNodes() {
  const tally = {};
  for (const m of view.members) tally[kindOf(m)] = (tally[kindOf(m)] ?? 0) + 1;
  const present = Object.keys(kinds).filter(kind => tally[kind]);
  if (!tally[only] || present.length < 2) only = '';
  const choose = kind => () => { only = only === kind ? '' : kind; drawNodes(); };
  put('keys', present.length > 1 && present.map(kind =>
    html('button', {value: kind, 'aria-pressed': only === kind, onclick: choose(kind)}, mark(kind), `${tally[kind]} ${kinds[kind].label}`)));
  put('nearby', 'from ', name(view.node));
  $('near').hidden = view.members.length < 2 || !view.members.some(m => m.self);
  if (!$('near').hidden) drawPicture(view.members, tally, only);

  const search = $('find').value.toLowerCase();
  $('find').hidden = view.members.length <= shortList && !search;
  const found = view.members
    .filter(m => (!only || kindOf(m) === only) && [m.name, m.version, tagsOf(m), m.leaf ? 'leaf' : ''].join(' ').toLowerCase().includes(search))
    .sort(byUrgency);
  const columns = {Name: 'n', 'Round trip': 'r', State: 's', Route: 'wide s', Version: 'wide', Tags: 'wide'};
  put('list',
    html('table', {}, html('tr', {}, Object.entries(columns).map(([title, className]) => html('th', {class: className, scope: 'col'}, title))),
      (showAll ? found : found.slice(0, shortList)).map(nodeRow)),
    !found.length && dim('No node matches.'),
    found.length > shortList && moreButton('nodes', showAll, found.length, () => { showAll = !showAll; drawNodes(); }),
    describeUnlisted());
}

// The list of a large fleet has only some leaves, starting with those that have a finding.
function describeUnlisted() {
  const counts = Object.entries(view.unlisted ?? {}).map(([state, n]) => `${number(n)} ${clean(state)}`);
  return counts.length > 0 && dim(`Leaves not shown: ${counts.join(', ')}. `, html('code', {}, 'parley members'), ' lists all nodes.');
}

// A value is quoted if it could be read as several tags, as "parley members" does.
const tagText = ([key, value]) => `${key}=${/[\s,;"]/.test(value) ? JSON.stringify(value) : value}`;
const tagsOf = m => clean(Object.entries(m.tags ?? {}).map(tagText).join(' '));

// These findings can name the sender, so their codes would blame the wrong node.
const stateOfFinding = {overload: 'calls not delivered', outbox_stuck: 'holds waiting messages'};

function nodeRow(m) {
  const kind = kindOf(m), version = clean(m.version ?? '–');
  const state = kind === m.result ? stateOfFinding[m.finding] ?? words(m.finding) :
    isLeaf(m) ? ['leaf at ', homesOf(m)] : `${m.away ? 'away' : m.status} ${ago(m.since)}`;
  return html('tr', {},
    html('td', {}, mark(kind), ' ', name(m.name)),
    html('td', {class: 'r'}, m.self ? 'this node' : m.rtt_median_ms ? millis(m.rtt_median_ms) : '–'),
    html('td', {class: 'state'}, state),
    html('td', {class: 'wide way'}, wayOf(m)),
    html('td', {class: 'wide', title: version}, version.replace(/^v.*\d{14}-(\w{7})\w{5}/, '$1')), // of an untagged build, the commit
    html('td', {class: 'wide dim', title: tagsOf(m)}, tagsOf(m)));
}

const linkStates = {
  direct: ['well', 'reachable'], unknown: ['lost', 'unknown'], none: ['failed', 'unreachable'],
  relayed: ['relay', 'relayed'], no_data: ['FAIL', 'no TCP'], no_udp: ['WARN', 'no UDP'],
};

function drawReach() {
  $('reach').hidden = !view.reach;
  if (!view.reach) return;
  const {groups, cells} = view.reach;
  const label = (group, scope) =>
    html('th', {scope, title: clean(group.slice(0, 50).join(' '))}, name(group[0]), group.length > 1 && ` and ${group.length - 1} more`);
  const cell = ([kind, text]) => html('td', {class: kind === 'well' || kind === 'lost' ? 'dim' : 'broken'}, mark(kind), ' ', text);
  put('reach', heading('Connectivity', 'rows connect to columns'), html('div', {class: 'scroll'}, html('table', {},
    html('tr', {}, html('td', {class: 'blank'}), groups.map(group => label(group, 'col'))),
    groups.map((group, i) => html('tr', {}, label(group, 'row'),
      cells[i].map((state, j) => i === j && group.length === 1 ? html('td') : cell(linkStates[state])))))));
}

// chart draws successes above the line and failures below it, each to a scale of its own.
function chart(flows) {
  if (!flows.length) return html('span', {class: 'dim none'}, 'none');
  const good = flows.filter(f => f.outcome === 'ok'), bad = flows.filter(f => f.outcome !== 'ok'), steps = flows[0].counts;
  const bars = (some, y, height, colour) => {
    const values = steps.map((_, i) => sum(some.map(f => f.counts[i]))), top = Math.max(...values);
    return svg('path', {fill: `var(--${colour})`,
      d: values.map((v, i) => v ? `M${i * 4} ${y}h3v${height * Math.max(v / top, .1)}h-3z` : '').join('')});
  };
  return html('div', {class: 'c'},
    svg('svg', {viewBox: `0 0 ${steps.length * 4} 40`, preserveAspectRatio: 'none', height: 40, 'aria-hidden': true},
      svg('path', {d: `M0 29H${steps.length * 4}`, stroke: 'var(--line)'}), bars(good, 28, -27, 'well'), bars(bad, 30, 10, 'bad')),
    html('span', {class: 'v'}, `${number(good[0]?.rate ?? 0)}/s`),
    html('span', {class: 'why FAIL'}, bad.map(f => `${number(sum(f.counts))} ${words(f.outcome)}`).join(', ')));
}

function drawFlows() {
  const rows = [...Map.groupBy(view.flows, f => f.kind)].map(([kind, flows]) =>
    [html('span', {class: 'k'}, kind), chart(flows.filter(f => !f.received)), chart(flows.filter(f => f.received))]);
  put('flows', heading('Messages', '15 min; failures below the line'), !rows.length ? dim('None.') :
    html('div', {class: 'flow'}, html('span', {class: 'k'}), dim('Sent'), dim('Received'), rows));
}

// gauge is a bar between two lines, each with a text on the left and one on the right.
function gauge(above, kind, part, below) {
  const bar = html('i'), spans = texts => texts.map(text => html('span', {}, text));
  bar.style.width = Math.max(1, part * 100) + '%';
  return html('div', {class: 'row'}, html('p', {}, spans(above)), html('div', {class: 'meter ' + kind}, bar), dim(spans(below)));
}

function drawLimits() {
  const near = view.limits.filter(l => l.max > 0 && l.used >= l.max / 2), others = view.limits.length - near.length;
  $('limits').hidden = !view.limits.length;
  put('limits', heading('Limits'), near.map(l => {
    const part = l.used / l.max, format = l.unit === 'bytes' ? bytes : number;
    return gauge([words(l.name), `${Math.round(part * 100)} %`], part > .8 ? 'WARN' : 'well', part, [`${format(l.used)} of ${format(l.max)}`]);
  }), others > 0 && dim(`${near.length ? 'The other' : 'All'} ${others} are below 50%.`));
}

let timer, fetching = false;

// refresh repeats itself while the tab is visible. A hidden tab costs the cluster nothing.
async function refresh() {
  clearTimeout(timer);
  if (fetching || document.hidden) return;
  fetching = true;
  try {
    const response = await fetch('status.json', {signal: AbortSignal.timeout(timeout)});
    if (!response.ok) throw new Error(response.statusText);
    view = await response.json();
    for (const list of ['findings', 'notes', 'passed', 'members', 'flows', 'limits', 'events']) view[list] ??= [];
    setNow(view.now);
    lost = false;
  } catch {
    lost = true;
  }
  fetching = false;
  timer = setTimeout(refresh, interval);
  if (view) draw();
  else put('head', 'The agent is not responding');
}

$('find').oninput = drawNodes;
addEventListener('resize', () => view && drawNodes());
document.addEventListener('visibilitychange', refresh);
refresh();
