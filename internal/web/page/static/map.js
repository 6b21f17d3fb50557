// The drawing of instances and pairs.
import {limits} from './api.js';
import {h} from './dom.js';
import {badge, byName, count, distinct, empty, isLost, meter, most, percent, rate, sum, symbols, toneOf} from './parts.js';
import {roles} from './rooms.js';

export function map({cluster}) {
  const [prefills, decodes] = roles.map(role =>
    distinct([...cluster.engines.filter(e => e.role === role).map(e => e.instance), ...cluster.pairs.map(pair => pair[role])]).sort(byName));
  if (!prefills.length && !decodes.length) {
    return empty('No engine is attached yet', 'Start SGLang or vLLM with KVFerry, or connect this node to others with ', h('code', 'kvferry join'), '.');
  }
  const peak = most(cluster.pairs, pair => pair.bytes_per_second) || 1;
  return (cluster.pairs.length > limits.drawnPairs ? matrix : lines)(cluster, prefills, decodes, peak);
}

const describe = pair => `${pair.prefill} to ${pair.decode}: ${pair.state}, ${rate(pair.bytes_per_second)}`;

function instance(name, role, cluster) {
  const engines = cluster.engines.filter(e => e.instance === name);
  const [held, total] = [sum(engines, e => e.pages_held), sum(engines, e => e.pages_total)];
  const lost = engines.filter(isLost).length;
  const where = `${count(engines.length, 'rank')} on ${distinct(engines.map(e => e.node)).join(', ')}`;
  return h('li', {key: name}, h('div.instance', {title: `${name}: ${where}`},
    h('span.role', role), h('strong', name),
    lost ? [h('small', where), badge(lost < engines.length ? `${count(lost, 'rank')} lost` : 'lost', 'bad')]
    : engines.length ? [h('small', where), meter(held, total), h('small', `${Math.round(100 * held / (total || 1))}% of pages held`)] : badge('unreachable')));
}

// lines connects two columns of instances. The drawing between them is 100 by 100 units.
function lines(cluster, prefills, decodes, peak) {
  const column = (names, role) => h('ul', {'aria-label': `${role} instances`},
    names.length ? names.map(name => instance(name, role, cluster)) : h('li', h('div.instance.absent', `No ${role} instance yet`)));
  const middleOf = (names, name) => 100 * (names.indexOf(name) + 0.5) / names.length;
  const edges = cluster.pairs.map(pair => ({pair, from: middleOf(prefills, pair.prefill), to: middleOf(decodes, pair.decode)}));
  const line = ({pair, from, to}) => h('path', {
    d: `M0 ${from}C33.3 ${from} 66.7 ${to} 100 ${to}`,
    class: pair.ready ? (pair.bytes_per_second ? 'flowing' : 'idle') : toneOf(pair.state),
    'stroke-width': 1.5 + 4 * pair.bytes_per_second / peak,
  });
  // Lines cross in the middle, so labels stand nearer to the shorter column, where the lines fan out.
  const fan = Math.min(prefills.length, decodes.length) === 1 ? 0.5 : 0.3;
  const x = prefills.length <= decodes.length ? fan : 1 - fan;
  const label = ({pair, from, to}) => h('span.label',
    {title: describe(pair), style: {left: percent(x, 1), top: percent(from + (to - from) * x * x * (3 - 2 * x), 100)}},
    pair.ready ? (pair.bytes_per_second ? rate(pair.bytes_per_second) : 'idle') : badge(pair.state));
  return h('div.map', column(prefills, 'prefill'),
    h('div.lines', {role: 'img', 'aria-label': cluster.pairs.map(describe).join('. ') || 'No pairs'},
      h('svg', {viewBox: '0 0 100 100', preserveAspectRatio: 'none'}, edges.map(line)), edges.map(label)),
    column(decodes, 'decode'));
}

// matrix has a cell for each pair. The area of a dot shows the throughput.
function matrix(cluster, prefills, decodes, peak) {
  const pairs = new Map(cluster.pairs.map(pair => [`${pair.prefill} ${pair.decode}`, pair]));
  const mark = pair => pair.ready
    ? h('span.dot', {style: {scale: 0.25 + 0.75 * Math.sqrt(pair.bytes_per_second / peak)}})
    : symbols[toneOf(pair.state)];
  const cell = pair => pair
    ? h('td', {class: pair.ready ? 'busy' : toneOf(pair.state)}, h('div', {role: 'img', title: describe(pair)}, mark(pair)))
    : h('td');
  const total = name => rate(sum(cluster.pairs.filter(pair => pair.prefill === name), pair => pair.bytes_per_second));
  return h('table.matrix',
    h('caption', 'Rows are prefill, columns are decode. ● ready, larger with more traffic · ! not ready · ✕ broken'),
    h('thead', h('tr', h('td'), [...decodes, 'total'].map(name => h('th', {scope: 'col'}, h('span', name))))),
    h('tbody', prefills.map(prefill => h('tr', {key: prefill},
      h('th', {scope: 'row'}, h('span', prefill)), decodes.map(decode => cell(pairs.get(`${prefill} ${decode}`))), h('td.figure', total(prefill))))));
}
