// The Work section: each group with its workers and jobs, and the stored messages for single nodes.

import {
  $, age, ago, clean, commandBox, count, dim, html, mark, moreButton, name, nameList, number, put, sentence, svg, words,
} from './dom.js';
import {row, table} from './table.js';

const shortList = 12, chartSteps = 60;
const chartMinimum = 10; // jobs at the top of a chart, so that a few do not look like a backlog
const quietSeconds = 60; // without a finished job, after which a busy worker says so

const expanded = new Set(); // group names
let hasExpanded = false;    // some group has been expanded, by the viewer or automatically
let showAllGroups = false, showAllQueues = false;
let view;

export function drawWork(current) {
  view = current;
  const {groups = [], queues = [], unlisted_groups: unlisted = 0} = view.work ?? {};
  if (!hasExpanded && groups[0]?.problem) toggle(groups[0].group); // show the cause and the remedy without a click

  const search = $('find-group').value.trim().toLowerCase();
  $('find-group').hidden = groups.length <= shortList && !search;
  const found = groups.filter(g => g.group.toLowerCase().includes(search));
  const shown = found.filter((g, i) => showAllGroups || i < shortList || expanded.has(g.group));
  put('work-summary', summarize(groups, queues, unlisted));
  put('groups',
    shown.length > 0 && table('groups', groupColumns, shown.map(groupRows)),
    groups.length > 0 && !found.length && dim('No group matches.'),
    found.length > shortList && moreButton('groups', showAllGroups, found.length, () => { showAllGroups = !showAllGroups; drawWork(view); }),
    unlisted > 0 && dim(`${count(unlisted, 'more group')} not shown. `, html('code', {}, 'parley groups'), ' lists all of them.'));
  drawQueues(queues);
  drawCaveats();
}

// describeProblems returns a sentence for the banner, where healthy nodes must not suggest that all work is flowing.
export function describeProblems({work}) {
  const problems = (work?.groups ?? []).filter(g => g.problem);
  if (!problems.length) return null;
  const others = problems.length - 1;
  return html('b', {}, ' ', name(problems[0].group), others ? ` and ${count(others, 'other group')} need attention.` : ' needs attention.');
}

function toggle(group) {
  hasExpanded = true;
  if (!expanded.delete(group)) expanded.add(group);
}

function summarize(groups, queues, unlisted) {
  if (!groups.length) return queues.length || view.pending || view.backlog?.uncounted ? '' : 'No groups, and no stored messages are waiting.';
  const problems = groups.filter(g => g.problem).length;
  const waiting = groups.reduce((sum, g) => sum + g.jobs.waiting, 0);
  return [
    count(groups.length + unlisted, 'group'),
    problems > 0 && `${number(problems)} ${problems === 1 ? 'needs' : 'need'} attention`,
    waiting > 0 && `${count(waiting, 'job')} waiting`,
  ].filter(Boolean).join(', ');
}

const groupColumns = {
  Group: 'title', State: 'state', Workers: 'figure', Slots: 'slots', Throughput: 'figure',
  Backlog: 'figure', 'Backlog, 15 min': 'chart', Oldest: 'figure', 'Dead letters': 'figure',
};

function groupRows(g) {
  const isOpen = expanded.has(g.group), jobs = g.jobs, isUncounted = view.work.shared_uncounted;
  const onclick = () => { toggle(g.group); drawWork(view); };
  const jobCount = n => isUncounted && !n ? faint('?') : figure(n);
  return html('tbody', {},
    row(groupColumns, [
      html('button', {'data-key': 'group ' + g.group, 'aria-expanded': isOpen, onclick}, name(g.group)),
      [state(g, g.impaired < g.size ? `${number(g.impaired)} of ${number(g.size)} ` : ''), describeTrend(g)],
      figure(g.size),
      groupSlots(g),
      g.reported ? [g.reported < g.size && g.rate > 0 && '≥ ', rate(g.rate)] : faint('–'),
      [jobCount(jobs.waiting), jobs.delayed > 0 && dim(`${number(jobs.delayed)} delayed`)],
      isUncounted && !jobs.waiting ? faint('?') : backlogChart([...g.history ?? [], jobs.waiting], g.problem),
      jobs.oldest_seconds ? age(jobs.oldest_seconds) : faint('–'),
      jobs.dead ? html('span', {class: 'WARN'}, mark('WARN'), ' ', number(jobs.dead)) : jobCount(0),
    ]),
    isOpen && html('tr', {class: 'detail', role: 'row'}, html('td', {colspan: Object.keys(groupColumns).length, role: 'cell'}, groupDetail(g))));
}

const faint = text => html('span', {class: 'faint'}, text);
const figure = n => n ? number(n) : faint('0');
const rate = perSecond => !perSecond ? faint('0/s') : perSecond < .1 ? `${number(perSecond * 60)}/min` : `${number(perSecond)}/s`;

const markOfState = {flowing: 'well', busy: 'well', unknown: 'lost'};

function state({state, problem}, prefix = '') {
  const kind = problem ? 'WARN' : markOfState[state] ?? 'left';
  return html('span', {class: problem ? 'WARN broken' : ''}, mark(kind), ' ', prefix + words(state));
}

// describeTrend adds what the columns do not show: failed calls, and whether a backlog is already shrinking.
function describeTrend({state, shed, history = [], jobs}) {
  if (shed) return dim(`${count(shed, 'call')} failed`);
  return state === 'busy' && jobs.waiting < history.at(-2) && dim('backlog is shrinking');
}

function groupSlots(g) {
  if (!g.reported) return faint('–');
  const partial = g.reported < g.size && html('span', {class: 'faint'}, ` on ${number(g.reported)} of ${number(g.size)}`);
  return slots(g, partial);
}

// slots shows busy slots, free slots and the rest, which are out of service.
function slots({slots = 0, busy = 0, free = 0, unlimited}, note) {
  if (unlimited) return [`${number(busy)} busy, no limit`, note];
  if (!slots) return [faint('–'), note];
  const down = Math.max(slots - busy - free, 0), total = busy + free + down;
  const part = (className, x, width) => svg('rect', {class: className, x, width, height: 1, fill: 'currentColor'});
  return [
    `${number(busy)} busy, ${number(free)} free`, down > 0 && `, ${number(down)} not ready`, note,
    svg('svg', {class: 'meter', viewBox: `0 0 ${total} 1`, preserveAspectRatio: 'none', 'aria-hidden': true},
      part('well', 0, busy), part('FAIL', busy + free, down)),
  ];
}

function backlogChart(history, isProblem) {
  const peak = Math.max(...history), top = Math.max(peak, chartMinimum), start = chartSteps + 1 - history.length;
  const points = history.map((n, i) => `${start + i} ${(1 - n / top).toFixed(3)}`).join('L');
  const label = peak ? `Backlog over 15 minutes: from ${number(history[0])} to ${number(history.at(-1))}, at most ${number(peak)}` : 'No backlog';
  const line = (d, stroke) => svg('path', {d, stroke, fill: 'none', 'vector-effect': 'non-scaling-stroke', 'stroke-width': 1.5});
  return svg('svg', {class: isProblem ? 'WARN' : 'well', viewBox: `0 0 ${chartSteps} 1`, preserveAspectRatio: 'none', role: 'img'},
    svg('title', {}, label),
    line(`M0 1H${chartSteps}`, 'var(--line)'),
    peak > 0 && [
      svg('path', {d: `M${start} 1L${points}V1z`, fill: 'currentColor', opacity: .2}),
      line(`M${start} 1L${points}`, 'currentColor'),
    ]);
}

const workerColumns = {Worker: 'title', State: 'state', Slots: 'slots', Throughput: 'figure', Handled: 'figure', Failed: 'figure'};

function groupDetail(g) {
  const workers = g.workers ?? [], unlisted = g.size - workers.length;
  return [
    g.problem && html('div', {class: 'advice'},
      html('p', {}, sentence(g.why), ' ', sentence(g.do)), g.command && commandBox(g.command)),
    describeJobs(g),
    workers.length > 0 && table('workers', workerColumns, html('tbody', {}, workers.map(workerRow))),
    unlisted > 0 && dim(`${count(unlisted, 'more worker')} not shown. `, html('code', {}, 'parley groups'), ' lists all of them.'),
    !g.size && !g.problem && dim('This node knows no live worker of the group.'),
  ];
}

function describeJobs({jobs, stored_at: storedAt}) {
  const counts = ['waiting', 'running', 'delayed', 'isolated'].filter(kind => jobs[kind]).map(kind => `${number(jobs[kind])} ${kind}`);
  if (jobs.dead) counts.push(count(jobs.dead, 'dead letter'));
  return storedAt && dim(`Stored jobs: ${counts.join(', ')}. Reported by `, nameList(storedAt), '.');
}

function workerRow(w) {
  if (!w.load) return row(workerColumns, [name(w.name), state(w), faint('not reported')]);
  const {quiet_seconds: quiet, handled = 0, failed = 0} = w.load;
  return row(workerColumns, [
    name(w.name),
    [state(w), quiet >= quietSeconds && faint(`, nothing finished for ${age(quiet)}`)],
    slots(w.load), rate(w.load.rate), figure(handled), figure(failed),
  ]);
}

const queueColumns = {'Stored messages for': 'title', State: 'state', 'Stored on': 'names', Backlog: 'figure', Oldest: 'figure'};

function drawQueues(queues) {
  const {node_dead_letters: dead, unlisted_queues: unlisted} = view.work ?? {};
  const rows = (showAllQueues ? queues : queues.slice(0, shortList)).map(q => row(queueColumns, [
    name(q.node), html('span', {class: q.stuck ? 'WARN broken' : ''}, mark(q.stuck ? 'WARN' : 'well'), ' ', clean(q.why)),
    nameList(q.stored_at), number(q.messages), q.oldest ? ago(q.oldest) : '–',
  ]));
  put('queues',
    rows.length > 0 && table('queues', queueColumns, html('tbody', {}, rows)),
    queues.length > shortList && moreButton('queues', showAllQueues, queues.length, () => { showAllQueues = !showAllQueues; drawWork(view); }),
    unlisted > 0 && dim(`${count(unlisted, 'more queue')} not shown.`),
    dead > 0 && html('p', {class: 'WARN'}, mark('WARN'), ` ${count(dead, 'dead letter')} for single nodes.`));
}

function drawCaveats() {
  const uncounted = view.backlog?.uncounted;
  put('uncounted',
    view.work?.shared_uncounted && !view.pending && html('p', {class: 'WARN broken'}, mark('WARN'),
      ' The shared outbox is down or unreachable from this node, so its jobs are not counted.'),
    uncounted && dim(`The counts may omit what is stored on ${clean(uncounted)}.`));
}

$('find-group').oninput = () => drawWork(view);
