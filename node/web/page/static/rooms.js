// The lists of rooms and failures.
import {limits} from './api.js';
import {h} from './dom.js';
import {roomLink} from './links.js';
import {badge, byName, bytes, clock, distinct, duration, empty, engineOf, entryID, groups, most, omitted, percent, roomID, secondsOf, sum, useID} from './parts.js';

export const roles = ['prefill', 'decode'];

export const stages = {
  queue: 'waits for pages, or for its turn at prefill',
  compute: 'waits for prefill’s model',
  peer: 'waits for the other server to take the request',
  first_byte: 'waits for prefill’s first chunk',
  transfer: 'waits for the data to land',
  commit: 'waits for all ranks to agree on the outcome',
};

// slowest returns the rank that holds the others up: the one that is furthest behind, or that took longest.
function slowest(ranks) {
  const progress = r => [!r.outcome, r.waits_for, r.outcome === 'failed', !r.excused, true].findIndex(Boolean);
  return ranks.toSorted((a, b) => progress(a) - progress(b) || a.stages.length - b.stages.length || b.seconds - a.seconds)[0];
}

const startOf = r => secondsOf(r.started);

// groupRooms groups entries by request and side, and gives each entry its offset from the room's start.
export function groupRooms(entries) {
  return groups(entries, useID).map(group => {
    const start = Math.min(...group.map(startOf));
    const all = group.map(r => ({...r, offset: startOf(r) - start})).sort((a, b) => byName(b.role, a.role) || byName(a.rank, b.rank));
    const seconds = most(all, r => r.offset + r.seconds);
    return {
      id: roomID(all[0]), use: useID(all[0]), opened: all.find(r => r.offset === 0).started, all, start, seconds, end: start + seconds, lead: slowest(all), requests: distinct(all.map(r => r.request_id)).join(', '),
      sides: groups(all, r => r.instance).map(ranks => ({ranks, lead: slowest(ranks), bytes: sum(ranks, r => r.bytes)})),
    };
  });
}

// bar draws consecutive stages on an axis that spans `seconds`.
export function bar({offset, stages}, seconds) {
  const describe = stage => `${stage.name} ${duration(stage.seconds)}`;
  return h('div.bar', {role: 'img', 'aria-label': stages.map(describe).join(', ')},
    h('span', {style: {width: percent(offset, seconds)}}),
    stages.map(stage => h('span.stage', {class: stage.name, title: describe(stage), style: {width: percent(stage.seconds, seconds)}})));
}

export const legend = () => Object.entries(stages).map(([name, title]) => h('li', {title}, h('span.stage', {class: name}), name));
export const stateBadge = r => r.outcome ? badge(r.outcome) : badge(r.stage, 'busy');

// explain returns what a room waits for, or why it failed.
export function explain(r) {
  if (r.waits_for) return `waits for ${r.waits_for}`;
  if (r.cause) return `in stage ${r.stage}, class ${r.cause.class}`;
  return r.excused && 'had nothing to send';
}

// summary returns where the time of a complete room went, if one of the ranks knows.
export function summary(ranks) {
  const {summary: t, late_prefill_seconds: late} = ranks.find(r => r.summary) ?? {};
  return t && `the transfer added ${duration(t.added_seconds)}; waited for prefill’s queue ${duration(t.queue_seconds)}, ` +
    `for decode ${duration(t.decode_seconds)}, for the model ${duration(t.model_seconds)}` +
    (late ? `, for prefill to get the request ${duration(late)}` : '');
}

const endedKey = room => `${room.id} ${room.opened}`;

// A live request may get an earlier side, or lose one. So it keeps the key of any entry that the last answer had.
let liveKeys = new Map();
const liveKey = room => room.all.map(r => liveKeys.get(entryID(r))).find(Boolean) ?? endedKey(room);

function liveWaterfall(rooms) {
  liveKeys = new Map(rooms.flatMap(room => room.all.map(r => [entryID(r), liveKey(room)])));
  return waterfall(rooms, liveKey);
}

function waterfall(rooms, keyOf) {
  const seconds = most(rooms, room => room.seconds);
  const sideRow = ({lead, ranks, bytes: moved}) => h('div.side-row',
    h('span.engine', h('span.role', lead.role), h('span.tail', {title: engineOf(lead)}, h('bdi', engineOf(lead)))), bar(lead, seconds),
    h('span.figure', duration(lead.seconds)), h('span.figure.muted', bytes(moved)), h('span', stateBadge(lead), ' ', summary(ranks) ?? explain(lead)));
  return h('ul.rows.waterfall', rooms.map(room =>
    h('li', {key: keyOf(room)}, h('div', roomLink(room.all), h('small', room.requests)), h('div', room.sides.map(sideRow)))));
}

export const liveRooms = ({live}) => [
  liveWaterfall(groupRooms(live.rooms)),
  !live.rooms.length && empty('No live rooms', 'A room is the transfer of one request’s KV cache. Nothing is waiting.'),
  omitted(live.omitted, 'Ranks of newer rooms', 'kvferry rooms --limit'),
];

// recent returns the newest rooms. If the answer reached its limit, some entries of the oldest room may be
// missing. So recent drops that room, unless it is the only one.
function recent({rooms: entries, limit}) {
  const rooms = groupRooms(entries);
  if (entries.length >= limit && rooms.length > 1) rooms.pop();
  return rooms.slice(0, limits.recentRooms);
}

export const endedRooms = ({ended}) => [
  waterfall(recent(ended), endedKey),
  !ended.rooms.length && empty('No room has ended yet', 'Send a request through your router, and its stages appear here.'),
];

export const failures = ({failed}) => [
  h('ul.rows', recent(failed).map(({id, opened, all, lead, sides, requests, end}) => h('li', {key: endedKey({id, opened})},
    h('div.spread', h('span', badge(lead.cause.class, 'bad'), ' ', roomLink(all)), h('small', clock(end * 1000))),
    h('p', lead.cause.text),
    h('small', sides.map(side => `${side.lead.instance} in stage ${side.lead.stage}`).join(', '), requests && ` · ${requests}`)))),
  !failed.rooms.length && empty('No failures', 'A room that fails appears here with its cause.'),
];
