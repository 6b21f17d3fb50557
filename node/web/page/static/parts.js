// Formats and small elements that all views share.
import {h} from './dom.js';

export const sum = (list, value) => list.reduce((total, item) => total + value(item), 0);
export const most = (list, value) => list.reduce((best, item) => Math.max(best, value(item)), 0);
export const distinct = list => [...new Set(list.filter(Boolean))];
export const groups = (list, key) => [...Map.groupBy(list, key).values()];
export const byName = new Intl.Collator('en', {numeric: true}).compare;

export const number = n => n.toLocaleString('en');
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? '' : 's'}`;
export const percent = (part, whole) => `${whole > 0 ? 100 * part / whole : 0}%`;

// clock formats a time with its zone, and with its date unless that is today.
export function clock(time) {
  const date = new Date(time);
  const day = date.toDateString() === new Date().toDateString() ? '' : `${date.toLocaleDateString('sv')} `;
  return day + date.toLocaleTimeString('en-GB', {hour: '2-digit', minute: '2-digit', second: '2-digit', timeZoneName: 'short'});
}

function scaled(value, step, [unit, ...larger]) {
  return value >= 999.5 && larger.length ? scaled(value / step, step, larger) : `${Number(value.toPrecision(3))}\u00a0${unit}`;
}

export const bytes = n => scaled(n, 1024, ['B', 'KiB', 'MiB', 'GiB', 'TiB']);
export const rate = n => scaled(n, 1000, ['B/s', 'kB/s', 'MB/s', 'GB/s', 'TB/s']);

export function duration(seconds) {
  for (const [size, unit] of [[86400, 'd'], [3600, 'h'], [60, 'min']]) {
    if (seconds >= 2 * size) return `${Math.floor(seconds / size)}\u00a0${unit}`;
  }
  return scaled(Math.round(seconds * 1e6), 1000, ['µs', 'ms', 's']);
}

// Each tone has a symbol, so that colour is never the only signal.
export const symbols = {good: '✓', busy: '●', warn: '!', bad: '✕'};
const tones = {
  ready: 'good', alive: 'good', complete: 'good', equal: 'good', live: 'busy', room: 'busy',
  failed: 'bad', dead: 'bad', lost: 'bad', silent: 'bad', unreachable: 'bad', mismatched: 'bad', different: 'bad', quarantine: 'bad',
};
export const toneOf = state => tones[state] ?? 'warn';
export const badge = (text, tone = toneOf(text)) => h('span.badge', {class: tone}, h('span', {'aria-hidden': true}, symbols[tone]), text);

export const roomID = r => r.attempt ? `${r.room}.${r.attempt}` : r.room;
export const attemptID = r => `${r.room}.${r.attempt ?? 0}`; // a number alone names all attempts
export const engineOf = e => `${e.instance}/${e.rank}`;
export const useID = r => `${attemptID(r)} ${r.use ?? 0}`; // tells apart the requests of one answer
export const entryID = r => `${attemptID(r)} ${engineOf(r)} ${r.started}`; // is the same in every answer

// secondsOf returns seconds since 1970. Date.parse alone would drop the microseconds.
export const secondsOf = time => Math.floor(Date.parse(time) / 1000) + Number(time.match(/\.\d+/)?.[0] ?? 0);

export const meter = (part, whole) => h('span.meter', h('span', {style: {width: percent(part, whole)}}));
export const empty = (title, ...hint) => h('div.empty', h('strong', title), h('p', hint));
export const omitted = (n, what, command) => n > 0 && h('p.more', `${what} not shown: ${number(n)}. See `, h('code', command), '.');
export const missingNotices = missing => groups(missing.filter(m => !m.only_pairs), m => m.why).map(same =>
  h('p.notice', h('strong', `Incomplete: no data from ${distinct(same.map(m => m.node)).join(', ')}. `), same[0].why));
export const unjoinedNotices = members => members.filter(m => m.unjoined).map(m =>
  h('p.notice.bad', h('strong', `Node ${m.name} has met no other node yet. `), `It still tries ${m.unjoined.join('; ')}`));
export const hiddenNotice = line => line && h('p.notice', line);

// lacksPairs reports whether the cluster has more pairs than it lists.
export const lacksPairs = cluster => Boolean(cluster.missing?.some(m => m.only_pairs));
export const pairsAdvice = ['See those of one node with ', h('code', 'kvferry pairs --node NAME'), '.'];
export const pairsNotice = cluster => lacksPairs(cluster) && h('p.notice', h('strong', 'Incomplete: the pairs are too many to list together. '), pairsAdvice);

export const isLost = engine => engine.state === 'lost';
export const lostNotices = engines => groups(engines.filter(isLost), e => e.instance).map(ranks => h('p.notice.bad',
  h('strong', `The ${ranks[0].role} server ${ranks[0].instance} is lost. `),
  `At ${clock(ranks[0].lost_at)}, ${count(ranks.length, 'rank')} on ${distinct(ranks.map(e => e.node)).join(', ')}: ${ranks[0].why}.`));

// table takes each row as [key, ...cells].
export function table(titles, rows) {
  return h('table.list',
    h('thead', h('tr', titles.map(title => h('th', {scope: 'col'}, title)))),
    h('tbody', rows.map(([key, ...cells]) => h('tr', {key}, cells.map((cell, i) => h('td', {'data-title': titles[i]}, cell))))));
}
