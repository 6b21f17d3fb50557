// One room on both sides.
import {limits} from './api.js';
import {h} from './dom.js';
import {covers, roomLink} from './links.js';
import {attemptID, badge, bytes, clock, count, distinct, duration, empty, engineOf, groups, hiddenNotice, missingNotices, most, number, roomID, sum} from './parts.js';
import {bar, explain, groupRooms, roles, stages, stateBadge, summary} from './rooms.js';

const advice = {
  caller: 'An engine or its client gave up the request. Look in the engine’s log.',
  late: 'One side did not open or compute the request in time. Look at the router and the engines’ queues.',
  capacity: 'A pool or a queue was full. Look at the held pages.',
  stalled: 'Both sides had the request, but its data or votes stopped coming. Look at the rank that is behind.',
  network: 'A write failed. Look at the pair’s last link error, and run kvferry preflight.',
  peer: 'A node or an engine died or left. Look at the nodes and their events.',
  mismatch: 'The deployments or the requests of the two sides differ. Look at the pair.',
  corrupt: 'The bytes at decode were not those at prefill. The cause names the path. Run the selftest on both hosts, and see KVFerryCacheCorrupt in the manual.',
  bug: 'An engine or KVFerry broke the protocol. Please report it, with the logs of both nodes.',
};

export function roomDetail({entries, attempts, others, pools, omitted, similar, inferred, missing, hidden}) {
  return [
    h('div', similar && h('p.notice', h('strong', 'No room has this ID. '), 'The rooms below only have a similar one.'),
      inferred && entries.length > 0 && h('p.notice', 'No node reports the side that this link was made from. What follows has its number and lacks that side, but may be another request.'),
      othersNotice(others), missingNotices(missing), hiddenNotice(hidden), groups(attempts, r => r.room).map(attemptsNotice), groups(attempts, roomID).map(usesNotice)),
    groupRooms(entries).map(room => oneRoom(room, pools, similar)),
    !entries.length && empty('No room matches', !hidden && 'Use the “id” in the body of the answer, or at least 8 characters of it: routers replace or drop the header X-Request-Id. ',
      'Nodes remember only their live and most recent rooms.'),
    omitted > 0 && h('p.more', `Matching rooms not shown: at least ${omitted}. Give more of the ID.`),
  ];
}

export const idsAreHidden = () => empty('You can find a room only by its number', 'Request IDs are hidden from you, so the page cannot tell whether one has a room.');

const choice = (room, text) => [' ', roomLink(room.all, text), ' ', badge(room.lead.outcome ?? 'live')];

function attemptsNotice(entries) {
  const rooms = groupRooms(entries.filter(r => !r.use)).sort((a, b) => a.lead.attempt - b.lead.attempt);
  return rooms.length > 1 && h('p.notice', h('strong', `Room ${entries[0].room} has ${rooms.length} attempts:`), rooms.map(room => choice(room, attemptID(room.lead))));
}

function usesNotice(entries) {
  const rooms = groupRooms(entries).sort((a, b) => a.start - b.start);
  return rooms.length > 1 && h('p.notice', h('strong', `${rooms.length} requests have used the number ${rooms[0].id}:`),
    rooms.slice(-limits.detailRooms).map(room => choice(room, clock(room.start * 1000))));
}

// othersNotice offers the requests that have the number of a link, if none of them is the one that the link was made for.
function othersNotice(entries) {
  const rooms = groupRooms(entries).sort((a, b) => a.start - b.start).slice(-limits.detailRooms);
  return rooms.length > 0 && h('p.notice', h('strong', 'This number was used at other times:'), rooms.map(room => choice(room, clock(room.start * 1000))));
}

function oneRoom(room, pools, similar) {
  const fact = (name, value) => value && h('div', h('dt', name), h('dd', value));
  const cached = most(room.all, r => r.prefix ?? 0);
  const checksums = distinct(room.all.map(r => r.checksums));
  const failed = groups(room.sides.map(side => side.lead).filter(r => r.cause), r => r.cause.text);
  return h('article', {key: room.use},
    h('dl.facts',
      fact('Room', roomLink(room.all)), fact('State', badge(room.lead.outcome ?? 'live')), fact('Time', duration(room.seconds)),
      fact('Opened', clock(room.start * 1000)), fact('Tokens', [number(most(room.all, r => r.tokens)), cached > 0 && ` (${number(cached)} cached)`]),
      fact('Checksums', checksums.length > 0 && checksums.map(verdict => badge(verdict))), fact(similar ? 'Similar request' : 'Request', room.requests)),
    summary(room.all) && h('p.lead', summary(room.all)),
    failed.map(([{cause}]) => h('div.notice.bad',
      h('strong', cause.text), h('p', advice[cause.class]),
      h('p', `Class ${cause.class}, kind ${cause.kind}`, cause.origin && `, noticed by ${cause.origin}`))),
    room.sides.map(side => oneSide(side, room, pools)),
    roles.filter(role => !room.all.some(r => r.role === role)).map(role =>
      h('section', h('h3', h('span.role', role), ' ', room.lead.peer), h('p.muted', `No ${role} engine reports this room.`))),
    steps(room));
}

function oneSide({lead, ranks, bytes: moved}, room, pools) {
  const row = (name, drawn, seconds, note) => h('div.span', h('span', name), bar(drawn, room.seconds), h('span.figure', duration(seconds)), note);
  const stage = (s, i) => row(s.name, {offset: lead.offset + sum(lead.stages.slice(0, i), s => s.seconds), stages: [s]}, s.seconds, h('small', stages[s.name]));
  const rank = r => row(r.rank, r, r.seconds, h('small', stateBadge(r), r.waits_for !== lead.waits_for && [' ', explain(r)]));
  return h('section', {key: lead.instance},
    h('div.spread', h('h3', h('span.role', lead.role), ' ', engineOf(lead)), h('small', `on ${lead.node} · ${bytes(moved)} moved`)),
    h('p.lead', stateBadge(lead), ' ', explain(lead)),
    lead.stages.map(stage),
    ranks.length > 1 && [h('h4', 'All ranks'), ranks.map(rank)],
    h('h4', 'Pages'),
    groups(ranks, r => pagesOf(r, pools)).map(same => h('p', `${same.map(r => r.rank).join(', ')}: ${pagesOf(same[0], pools)}`)));
}

function pagesOf(r, pools) {
  const pool = pools.find(pool => engineOf(pool) === engineOf(r));
  const holder = pool?.holders.find(holder => roomID(holder) === roomID(r) && covers(r, holder.since));
  if (holder) return `${count(holder.pages, 'page')} held by the ${holder.by} (${holder.numbers})`;
  return pool?.omitted ? 'unknown, the pool has too many holders to list' : 'none held';
}

function steps(room) {
  const all = room.sides.flatMap(({lead}) => lead.steps.map(step => ({...step, role: lead.role, at: lead.offset + step.seconds})));
  return h('section',
    h('div.spread', h('h3', 'Steps'), h('small', 'Each side is timed by its own host’s clock.')),
    h('ol.steps', all.sort((a, b) => a.at - b.at).map(step => h('li', h('span.figure', `+${duration(step.at)}`), h('span.role', step.role), step.text))));
}
