// Tables whose rows become cards on a narrow screen. Their columns are given as {title: class name}.

import {html} from './dom.js';

// table has explicit roles, because a browser drops the implicit ones from a table that is laid out as cards.
export function table(className, columns, bodies) {
  const header = Object.entries(columns).map(([title, kind]) => html('th', {class: kind, scope: 'col', role: 'columnheader'}, title));
  return html('table', {class: 'cards ' + className, role: 'table'}, html('thead', {}, html('tr', {role: 'row'}, header)), bodies);
}

// row gives each cell its column's title, which a card shows as a label.
export function row(columns, cells) {
  return html('tr', {role: 'row'}, Object.entries(columns).map(([title, kind], i) =>
    html('td', {class: kind, 'data-label': title, role: 'cell'}, cells[i])));
}
