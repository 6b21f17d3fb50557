// Reads the node's HTTP API.
import {counterparts, marked} from './links.js';
import {distinct, entryID, groups, useID} from './parts.js';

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

// loadRoom finds the requests with an ID, and then asks for each by its number, because the other side may know the request by
// another ID. That also finds the other attempts and uses of that number. The marks of a link choose among those uses.
export async function loadRoom({id, marks}) {
  const find = id => get('rooms', {state: 'all', id, limit: limits.detailEntries});
  const [found, pages] = await Promise.all([find(id), get('pages', {limit: limits.detailEntries})]);
  const certain = marks.length ? marked(found.rooms, marks) : groups(found.rooms, useID);
  const inferred = marks.length > 0 && !certain.length;
  const matches = inferred ? counterparts(found.rooms, marks) : certain;
  const shown = matches.slice(0, limits.detailRooms).flat();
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
