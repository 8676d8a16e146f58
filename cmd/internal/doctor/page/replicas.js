// The servers of a replicated outbox, as its leader sees them.

import {$, count, html, mark, millis, name, number, put, sentence, words} from './dom.js';
import {row, table} from './table.js';

const columns = {Server: 'title', State: 'state', Role: 'names', Lag: 'figure', 'Sync time': 'figure'};

export function drawReplicas(status) {
  $('replicas').hidden = !status;
  if (!status) return;
  put('replicas',
    html('h3', {}, 'Replicated outbox'),
    verdict(status),
    table('servers', columns, html('tbody', {}, (status.servers ?? []).map(server => serverRow(server, status.leader)))));
}

function verdict({leader, failure_tolerance: tolerance, servers}) {
  if (!leader) return html('p', {class: 'FAIL broken'}, mark('FAIL'), ' No leader. Jobs cannot be stored or started.');
  if (tolerance <= 0) {
    return html('p', {class: 'WARN broken'}, mark('WARN'), ' No redundancy. ',
      name(leader), ' is the leader, and one more failure may stop the outbox.');
  }
  const isReduced = servers.some(server => server.state !== 'current');
  return html('p', {class: isReduced ? 'WARN broken' : ''}, isReduced && [mark('WARN'), ' Reduced redundancy. '],
    name(leader), ` is the leader. The outbox tolerates the failure of ${count(tolerance, isReduced ? 'more server' : 'server')}.`);
}

function serverRow(server, leader) {
  const isRunning = server.state !== 'missing' && server.state !== 'stopped';
  const kind = !isRunning ? 'failed' : server.state === 'current' && !server.problem ? 'well' : 'WARN';
  return row(columns, [
    name(server.name),
    html('span', {class: kind === 'well' ? '' : kind + ' broken'}, mark(kind), ' ', words(server.state),
      server.problem && [': ', sentence(server.problem)]),
    server.name === leader ? 'leader' : isRunning && leader ? 'follower' : '–',
    isRunning ? `${number(server.lag)} ${server.lag === 1 ? 'entry' : 'entries'}` : '–',
    isRunning && server.sync_ns ? millis(server.sync_ns / 1e6) : '–',
  ]);
}
