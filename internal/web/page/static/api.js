// Reads the node's HTTP API.
import {attemptID, distinct} from './parts.js';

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
  throw new Error((await response.json().catch(() => ({}))).error ?? `HTTP ${response.status}`);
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

// loadRoom finds the rooms with an ID, and then asks for each by its number, because the other side may
// know the request by another ID. That also finds the room's other attempts.
export async function loadRoom(id) {
  const find = id => get('rooms', {state: 'all', id, limit: limits.detailEntries});
  const [found, pages] = await Promise.all([find(id), get('pages', {limit: limits.detailEntries})]);
  const matches = distinct(found.rooms.map(attemptID));
  const shown = matches.slice(0, limits.detailRooms);
  const numbers = distinct(shown.map(match => match.split('.')[0]));
  const answers = await Promise.all(numbers.map(find));
  const attempts = answers.flatMap((answer, i) => answer.rooms.filter(r => r.room === numbers[i])); // a request ID may be that number too
  return {
    entries: shown.flatMap(match => attempts.filter(r => attemptID(r) === match)), attempts, pools: pages.pools,
    omitted: matches.length - shown.length, missing: missingOf([found, pages, ...answers]), hidden: found.hidden,
  };
}
