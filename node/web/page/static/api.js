// Reads the node's HTTP API.
import {distinct, entryID, groups, secondsOf, useID} from './parts.js';

export const limits = {
  refreshMs: 1000,
  answerMs: 10000, // longer than a node waits for the others, so that a partial answer still arrives
  entries: 200, // a room has one entry per engine, so this is a dozen rooms at TP 8
  holders: 5, // per engine; the oldest ones are those that matter
  detailRooms: 8, // shown for an ID that matches several
  detailEntries: 1000, // the room dialog loads at most this many entries per room, and holders per pool
  recentRooms: 20, // in the lists of ended and failed rooms
  rows: 100, // of a table; more would only slow the page down
  drawnPairs: 12, // more lines cannot be told apart, so the map becomes a matrix
  roundingSeconds: 0.001, // more than a room's end can be off, as its start plus its duration
  ranksApartSeconds: 2, // how much later the other ranks of a side, or both halves of a refused request, have started
  sidesApartSeconds: 600, // how much later the other side may have started. Only after that may a number be used again
  samples: 60, // of the throughput's history
};

async function get(path, query = {}) {
  const response = await fetch(`v1/${path}?${new URLSearchParams(query)}`, {signal: AbortSignal.timeout(limits.answerMs)});
  if (response.ok) return response.json();
  const {error = `HTTP ${response.status}`} = await response.json().catch(() => ({}));
  throw Object.assign(new Error(error), {status: response.status});
}

const missingOf = answers => answers.flatMap(answer => answer.missing ?? []);

// recentEntries returns how many entries fill a list of recent rooms. More would only cost the nodes time.
function recentEntries(cluster) {
  const engines = (cluster?.pairs ?? []).reduce((most, p) => Math.max(most, p.prefill_engines.want + p.decode_engines.want), 0);
  return Math.min(limits.entries, engines * (limits.recentRooms + 1)) || limits.entries;
}

export async function loadOverview(lastCluster) {
  const rooms = async (state, limit = recentEntries(lastCluster)) => ({...await get('rooms', {state, limit}), limit});
  const answers = await Promise.all([get('cluster'), rooms('live', limits.entries), rooms('ended'), rooms('failed'), get('pages', {limit: limits.holders})]);
  const [cluster, live, ended, failed, {pools}] = answers;
  return {cluster, live, ended, failed, pools, missing: missingOf(answers), hidden: live.hidden, time: Date.now()};
}

// covers reports whether a time on an entry's node is between the entry's start and its end.
export function covers(r, time) {
  const since = secondsOf(time) - secondsOf(r.started);
  return since >= 0 && since <= r.seconds + limits.roundingSeconds;
}

// distance returns how many seconds lie between a time and the nearest moment of an entry. A link has one of those moments.
const distance = (r, time) => Math.min(...[0, r.seconds, ...r.steps.map(step => step.seconds)].map(after => Math.abs(secondsOf(r.started) + after - secondsOf(time))));

// reach returns how far from a request's entries a forgotten entry of it may have been. A refused request is short, and it proves
// that another one has had its number.
function reach(request) {
  const lacksSide = distinct(request.map(r => r.role)).length === 1;
  const wasRefused = request.some(r => r.cause && (r.cause.kind === 'superseded' || r.seconds === 0));
  if (lacksSide) return wasRefused ? limits.ranksApartSeconds : limits.sidesApartSeconds;
  return wasRefused ? 0 : limits.ranksApartSeconds;
}

// usedAt returns the entries of the request that had a room at a time. The entry that the time stems from may be forgotten, or gone
// with its node. So the closest request counts, among those that cover the time or may have had that entry.
function usedAt(entries, time) {
  const away = request => Math.min(...request.map(r => distance(r, time)));
  const candidates = groups(entries, useID).filter(request => request.some(r => covers(r, time)) || away(request) < reach(request));
  return candidates.sort((a, b) => away(a) - away(b))[0] ?? [];
}

// loadRoom finds the requests with an ID, and then asks for each by its number, because the other side may know the request by
// another ID. That also finds the other attempts and uses of that number. A time, if there is one, chooses among those uses.
export async function loadRoom(id, time) {
  const find = id => get('rooms', {state: 'all', id, limit: limits.detailEntries});
  const [found, pages] = await Promise.all([find(id), get('pages', {limit: limits.detailEntries})]);
  const matches = groups(time ? usedAt(found.rooms, time) : found.rooms, useID);
  const shown = matches.slice(0, limits.detailRooms).flat();
  const inferred = Boolean(time) && !shown.some(r => covers(r, time));
  const numbers = distinct(shown.map(r => r.room));
  const answers = await Promise.all(numbers.map(find));
  const attempts = answers.flatMap((answer, i) => answer.rooms.filter(r => r.room === numbers[i])); // a request ID may be that number too
  const uses = new Map(attempts.map(r => [entryID(r), useID(r)]));
  return {
    entries: distinct(shown.map(r => uses.get(entryID(r)))).flatMap(use => attempts.filter(r => useID(r) === use)), attempts, pools: pages.pools,
    inferred, others: shown.length ? [] : found.rooms,
    omitted: matches.length - limits.detailRooms, similar: Boolean(found.similar), missing: missingOf([found, pages, ...answers]), hidden: found.hidden,
  };
}
