// The summary, and the tables of pages, pairs and nodes.
import {limits} from './api.js';
import {h} from './dom.js';
import {momentLink} from './links.js';
import {badge, byName, bytes, clock, count, distinct, duration, empty, engineOf, groups, isLost, lacksPairs, meter, most, number, omitted, pairsAdvice, rate, roomID, sum, table} from './parts.js';
import {groupRooms, roles} from './rooms.js';

export const throughputOf = cluster => sum(cluster.pairs, pair => pair.bytes_per_second);

function sparkline(samples) {
  const peak = Math.max(1, ...samples);
  const points = samples.map((value, i) => `${i},${1 - value / peak}`).join(' ');
  return h('svg.sparkline', {viewBox: `0 0 ${Math.max(1, samples.length - 1)} 1`, preserveAspectRatio: 'none', 'aria-hidden': true}, h('polyline', {points}));
}

// liveCount counts the live rooms. If their list is cut, the counters of the pairs and the engines give a lower limit.
// It is not exact, because they leave out failed rooms that hold pages, and a room may be open on either side alone.
function liveCount(cluster, live, listed) {
  if (!live.omitted) return number(listed);
  const openAt = role => sum(groups(cluster.engines.filter(e => e.role === role), e => e.instance), ranks => most(ranks, e => e.rooms + e.queued));
  return [h('small', 'at least '), number(Math.max(listed, sum(cluster.pairs, pair => pair.in_flight), ...roles.map(openAt)))];
}

export function summary({cluster, live}, samples) {
  const tile = (name, value, note) => h('div', h('dt', name), h('dd.value', value), h('dd.muted', note));
  const share = (name, all, isFine, fine, problem, alarm) => {
    const n = all.filter(isFine).length;
    return tile(name, `${number(n)} of ${number(all.length)}`, alarm || (n < all.length ? badge(`${number(all.length - n)} ${problem}`) : n ? badge(fine, 'good') : 'none yet'));
  };
  const lost = distinct(cluster.engines.filter(isLost).map(e => e.instance)).length;
  const lostBadge = lost > 0 && badge(`${count(lost, 'server')} lost`, 'bad');
  const unknown = (name, alarm) => lacksPairs(cluster) && tile(name, 'unknown', alarm || 'too many pairs');
  const rooms = groupRooms(live.rooms);
  const [held, total, quarantined] = ['held', 'total', 'quarantined'].map(kind => sum(cluster.engines, e => e[`pages_${kind}`]));
  return [
    unknown('Throughput') || tile('Throughput', rate(throughputOf(cluster)), sparkline(samples)),
    tile('Live rooms', liveCount(cluster, live, rooms.length), rooms.length ? `oldest ${duration(rooms[0].seconds)}, in ${rooms[0].lead.stage}` : 'nothing waits'),
    tile('Pages held', number(held), quarantined ? badge(`${number(quarantined)} quarantined`, 'bad') : `of ${number(total)}`),
    unknown('Pairs ready', lostBadge) || share('Pairs ready', cluster.pairs, pair => pair.ready, 'all ready', 'not ready', lostBadge),
    share('Nodes alive', cluster.members, m => m.state === 'alive', 'all alive', 'out of service', cluster.members.some(m => m.unjoined) && badge('not joined', 'bad')),
  ];
}

// pages lists the oldest holders. Ranks of an instance that hold the same pages share a row.
export function pages(overview) {
  const {pools} = overview;
  const holders = pools.flatMap(pool => pool.holders.map(holder => ({...holder, pool}))).sort((a, b) => Date.parse(a.since) - Date.parse(b.since));
  if (!holders.length) return empty('No pages are held', 'Pages appear here while a room, its caller or a quarantine keeps them from being reused.');
  const keyOf = x => [x.pool.instance, roomID(x), x.by, x.numbers].join(' ');
  const rows = groups(holders, keyOf);
  const ranksOf = holders => holders.map(x => x.pool.rank).sort(byName).join(', ');
  const row = (same, x) => [keyOf(x),
    [momentLink(overview, x, x.since), h('small', x.request_id)], [x.pool.instance, h('small', ranksOf(same))],
    badge(x.by), duration(x.seconds), [`${number(x.pages)} of ${number(x.pool.pages_total)}`, h('small', x.numbers)],
    groups(same, x => x.why).map(some => h('p', some.length < same.length && `${ranksOf(some)}: `, some[0].why))];
  return [
    table(['Room', 'Engines', 'Held by', 'For', 'Pages', 'Why'], rows.slice(0, limits.rows).map(same => row(same, same[0]))),
    omitted(sum(pools, pool => pool.omitted ?? 0) + rows.slice(limits.rows).flat().length, 'Newer holders', 'kvferry pages --limit'),
  ];
}

// railCount shows the working and the possible rails of a link. A rail needs a port at each end.
function railCount({local, remote}) {
  const least = size => Math.min(size(local), size(remote));
  const working = least(end => end.working.length);
  const all = least(end => end.working.length + (end.trying?.length ?? 0) + (end.failed?.length ?? 0));
  return {text: `${working} of ${all}`, tone: working < all ? 'warn' : 'good'};
}

function railCounts(pair) {
  const counts = pair.links.filter(link => link.rails).map(link => railCount(link.rails));
  return groups(counts, c => c.text).map(([c]) => badge(c.text, c.tone));
}

function railNotes({rails, state}) {
  if (!rails) return [];
  const notes = [
    ...[[rails.local, rails.remote], [rails.remote, rails.local]].flatMap(([end, other]) => [
      ...(end.failed ?? []).map(({port, why}) => `${port} of ${end.node} does not reach ${other.node}: ${why}`),
      ...(end.trying ? [`still trying ${end.trying.join(', ')} of ${end.node}`] : []),
      ...(end.switchless_gpus ? [`no NIC of ${end.node} shares a PCIe switch with GPU ${end.switchless_gpus.join(', ')}: if the host hides its switches, ` +
        "as VMs do, name each GPU's NIC in SGLang's --disaggregation-ib-device or vLLM's VLLM_GPU_NIC_PCIE_MAPPING"] : [])]),
    ...(rails.far ?? []).map(far => `far NIC: ${far.port} of ${far.node} carried ${bytes(far.bytes)} of ${far.gpu ? `GPU ${far.gpu}` : 'a GPU'}, last at ${clock(far.last)}`),
  ];
  return [...notes, notes.length && state === 'idle' && `the link is idle, and its rails were last seen at ${clock(rails.seen)}`];
}

function pairDetail(pair, overview) {
  const notes = distinct([
    ...roles.map(role => [role, pair[`${role}_engines`]]).map(([role, {have, want}]) => have < want && `${have} of ${want} ${role} engines`),
    ...pair.why ?? [],
    pair.prefill_counts && 'the counts leave out rooms that only decode has seen',
    ...pair.links.flatMap(link => [
      !['up', 'idle'].includes(link.state) && `link from ${link.node} to ${link.peer} is ${link.state}`,
      link.why && `${link.provider}: ${link.why}`, link.last_error && `last link error: ${link.last_error}`, ...railNotes(link)]),
    ...(pair.paths ?? []).map(({host_outbox}) => host_outbox && "decode reads prefill's outbox in host memory"),
    ...(pair.paths ?? []).map(({copied}) => copied && `the node copies each slot: ${copied}`),
    ...(pair.paths ?? []).map(({why}) => why && `not direct: ${why}`),
    ...(pair.paths ?? []).map(({unlinked}) => unlinked && `not over a link of the GPUs: ${unlinked}`),
    ...(pair.paths ?? []).map(({unchecked}) => unchecked && `unchecked: ${unchecked}`),
  ]);
  const failure = pair.last_failure;
  return [notes.join('; '), failure && h('small', `Last failure at ${clock(failure.time)}, room `, momentLink(overview, failure, failure.time), `: ${failure.text}`)];
}

export function pairs(overview) {
  const {cluster} = overview;
  const {pairs} = cluster;
  if (!pairs.length && lacksPairs(cluster)) return empty('Too many pairs to list', pairsAdvice);
  if (!pairs.length && cluster.missing) return empty('The pairs are unknown', 'Some nodes do not answer.');
  if (!pairs.length) return empty('No pairs', 'A pair needs a prefill and a decode instance on different nodes.');
  const railed = pairs.some(pair => pair.links.some(link => link.rails));
  const row = pair => [`${pair.prefill} ${pair.decode}`,
    pair.prefill, pair.decode, badge(pair.state), distinct(pair.links.map(link => link.provider)).join(', '),
    distinct((pair.paths ?? []).map(({path}) => path)).join(', '), ...railed ? [railCounts(pair)] : [],
    rate(pair.bytes_per_second), number(pair.in_flight), number(pair.complete), `${pair.prefill_counts ? 'at least ' : ''}${number(pair.failed)}`, pairDetail(pair, overview)];
  return [
    table(['Prefill', 'Decode', 'State', 'Provider', 'Path', ...railed ? ['Rails'] : [], 'Throughput', 'In flight', 'Complete', 'Failed', 'Detail'],
      pairs.toSorted((a, b) => a.ready - b.ready).slice(0, limits.rows).map(row)),
    lacksPairs(cluster) ? h('p.more', 'More pairs are not shown. ', pairsAdvice) : omitted(pairs.length - limits.rows, 'Pairs', 'kvferry pairs'),
  ];
}

export function nodes({cluster}) {
  const row = m => {
    const engines = cluster.engines.filter(e => e.node === m.name);
    const [held, total] = [sum(engines, e => e.pages_held), sum(engines, e => e.pages_total)];
    return [m.name, m.name, [badge(m.state), m.unjoined && badge('not joined', 'bad')], m.gossip, m.died ? `until ${clock(Date.parse(m.died))}` : !['unreachable', 'old'].includes(m.state) && duration(m.uptime_seconds),
      total > 0 && [`${number(held)} of ${number(total)}`, meter(held, total)],
      [groups(engines.filter(e => !isLost(e)), e => e.instance).map(ranks => `${ranks[0].instance} (${ranks[0].model}, ${count(ranks.length, 'rank')})`).join(', '),
        engines.filter(e => e.why).map(e => h('p', badge(e.state), ` ${engineOf(e)}`, e.silent_since && ` since ${clock(e.silent_since)}`, `: ${e.why}`))]];
  };
  return table(['Node', 'State', 'Gossip', 'Uptime', 'Pages held', 'Engines'],
    cluster.members.toSorted((a, b) => (a.state === 'alive') - (b.state === 'alive')).map(row));
}
