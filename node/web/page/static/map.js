// The drawing of instances and pairs.
import {limits} from './api.js';
import {h} from './dom.js';
import {badge, byName, count, distinct, empty, groups, lacksPairs, meter, most, number, pairsAdvice, percent, rate, sum, symbols, toneOf} from './parts.js';
import {roles} from './rooms.js';

export function map({cluster}) {
  const [prefills, decodes] = roles.map(role =>
    distinct([...cluster.engines.filter(e => e.role === role).map(e => e.instance), ...cluster.pairs.map(pair => pair[role])]).sort(byName));
  if (!prefills.length && !decodes.length) {
    const socket = cluster.members.find(m => m.name === cluster.self)?.engine_socket;
    return empty('No engine is attached yet',
      'SGLang and vLLM start nodes of their own. To use this one, ', !socket && ['run it with ', h('code', '--engine-socket PATH'), ', and '],
      'start one server with ', h('code', `KVFERRY_ENGINE_SOCKET=${socket ?? 'PATH'}`),
      '. To see a server’s own node here, set its ', h('code', 'KVFERRY_JOIN'),
      ' to the gossip address under Nodes. Between hosts, both need the same gossip key.');
  }
  if (lacksPairs(cluster)) {
    return [faults(cluster), empty(`${number(prefills.length)} prefill and ${number(decodes.length)} decode instances`, 'Their pairs are too many to draw. ', pairsAdvice)];
  }
  const peak = most(cluster.pairs, pair => pair.bytes_per_second) || 1;
  return [faults(cluster), (cluster.pairs.length > limits.drawnPairs ? matrix : lines)(cluster, prefills, decodes, peak)];
}

const nameOf = pair => `${pair.prefill} to ${pair.decode}`;
const describe = pair => `${nameOf(pair)}: ${pair.state}, ${pair.why?.[0] ?? activity(pair)}`;
const activity = pair => pair.bytes_per_second ? rate(pair.bytes_per_second) : pair.in_flight ? `${number(pair.in_flight)} in flight` : 'idle';
const stateLink = pair => h('a', {href: '#pairs'}, badge(pair.state));

// faults gives one reason for each state of the pairs that are not ready.
function faults({pairs}) {
  const states = groups(pairs.filter(pair => !pair.ready), pair => pair.state);
  return states.length > 0 && h('ul.rows.faults', states.map(([pair, ...more]) => h('li', {key: pair.state},
    stateLink(pair), ' ', h('strong', nameOf(pair)), more.length > 0 && `, and ${count(more.length, 'more pair')}`, h('small', pair.why?.[0]))));
}

// trouble returns what is wrong with an instance, given the ranks that nodes report and its pairs.
function trouble(role, engines, pairs) {
  if (!engines.length) return {text: 'unreachable', tone: 'bad'};
  const unwell = groups(engines.filter(e => e.state !== 'enrolled'), e => e.state);
  const ranks = unwell.find(([e]) => toneOf(e.state) === 'bad') ?? unwell[0];
  if (ranks) return {text: `${ranks.length < engines.length ? `${count(ranks.length, 'rank')} ` : ''}${ranks[0].state}`, tone: toneOf(ranks[0].state)};
  const want = most(pairs, pair => pair[`${role}_engines`].want);
  return engines.length < want && {text: `${engines.length} of ${want} ranks`, tone: 'warn'};
}

function instance(name, role, cluster) {
  const engines = cluster.engines.filter(e => e.instance === name);
  const [held, total] = [sum(engines, e => e.pages_held), sum(engines, e => e.pages_total)];
  const fault = trouble(role, engines, cluster.pairs.filter(pair => pair[role] === name));
  const where = `${count(engines.length, 'rank')} on ${distinct(engines.map(e => e.node)).join(', ')}`;
  return h('li', {key: name}, h('div.instance', {title: `${name}: ${where}`},
    h('span.role', role), h('strong', name), engines.length > 0 && h('small', where),
    fault ? badge(fault.text, fault.tone) : [meter(held, total), h('small', `${Math.round(100 * held / (total || 1))}% of pages held`)]));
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
    pair.ready ? activity(pair) : stateLink(pair));
  return h('div.map', column(prefills, 'prefill'),
    h('div.lines',
      h('svg', {viewBox: '0 0 100 100', preserveAspectRatio: 'none', role: 'img', 'aria-label': cluster.pairs.map(describe).join('. ') || 'No lines'}, edges.map(line)),
      edges.map(label)),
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
  const enginesOf = Map.groupBy(cluster.engines, e => e.instance);
  const pairsOf = Object.fromEntries(roles.map(role => [role, Map.groupBy(cluster.pairs, pair => pair[role])]));
  const title = (name, role, scope) => {
    const fault = trouble(role, enginesOf.get(name) ?? [], pairsOf[role].get(name) ?? []);
    return h('th', {scope, class: fault ? fault.tone : ''}, h('span', fault ? `${symbols[fault.tone]} ${name}: ${fault.text}` : name));
  };
  const total = name => rate(sum(pairsOf.prefill.get(name) ?? [], pair => pair.bytes_per_second));
  return h('table.matrix',
    h('caption', 'Rows are prefill, columns are decode. ● ready, larger with more traffic · ! not ready · ✕ broken'),
    h('thead', h('tr', h('td'), decodes.map(name => title(name, 'decode', 'col')), h('th', {scope: 'col'}, h('span', 'total')))),
    h('tbody', prefills.map(prefill => h('tr', {key: prefill},
      title(prefill, 'prefill', 'row'), decodes.map(decode => cell(pairs.get(`${prefill} ${decode}`))), h('td.figure', total(prefill))))));
}
