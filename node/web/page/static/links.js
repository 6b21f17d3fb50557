// Links to rooms. A router may use a number again, so a link also has marks that say which request it means.
//
// A mark is [role, time]: the start of one of the request's entries, exactly as its node reports it. A link has a mark for each node
// of each side, so it finds its request while any of them remembers it. The mark ['at', time] has any moment of an entry.
import {h} from './dom.js';
import {attemptID, byName, distinct, engineOf, groups, roomID, secondsOf, useID} from './parts.js';

const roundingSeconds = 0.001; // more than a moment of an entry can be off, as its start plus a duration

export const hashOf = ({id, marks}) => `#${new URLSearchParams([['room', id], ...marks])}`;

export function linkIn(hash) {
  const fields = new URLSearchParams(hash.slice(1));
  return {id: fields.get('room'), marks: [...fields].filter(([name]) => ['prefill', 'decode', 'at'].includes(name))};
}

const byEngine = (a, b) => byName(b.role, a.role) || byName(engineOf(a), engineOf(b));

// linkTo returns the link to a request's entries. It keeps the marks of an earlier link, whose nodes may be gone.
export function linkTo(entries, earlier = []) {
  const isMarked = r => earlier.some(mark => startsAt(r, mark));
  const unmarked = groups(entries.toSorted(byEngine), r => `${r.role} ${r.node}`).filter(onNode => !onNode.some(isMarked));
  return {id: attemptID(entries[0]), marks: [...earlier.filter(([name]) => name !== 'at'), ...unmarked.map(([r]) => [r.role, r.started])]};
}

const anchor = (link, text) => h('a.id', {href: hashOf(link)}, text);
export const roomLink = (entries, text = roomID(entries[0])) => anchor(linkTo(entries), text);

// momentLink leads to the request of a holder or a failure, of which only one moment is known. The overview may list its entries.
export function momentLink({live, ended, failed}, room, time) {
  const marks = [['at', time]];
  const listed = [failed, live, ended].flatMap(({rooms}) => marked(rooms.filter(r => attemptID(r) === attemptID(room)), marks));
  return listed.length ? roomLink(listed[0]) : anchor({id: attemptID(room), marks}, roomID(room));
}

// covers reports whether a time on an entry's node is between the entry's start and its end.
export function covers(r, time) {
  const since = secondsOf(time) - secondsOf(r.started);
  return since >= 0 && since <= r.seconds + roundingSeconds;
}

const startsAt = (r, [role, time]) => r.role === role && r.started === time;

// distance returns how many seconds lie between a time and the nearest moment of an entry.
const distance = (r, time) => Math.min(...[0, r.seconds, ...r.steps.map(step => step.seconds)].map(after => Math.abs(secondsOf(r.started) + after - secondsOf(time))));

// entryAt returns the entry that a moment belongs to, if it is among the entries.
const entryAt = (entries, time) => entries.filter(r => distance(r, time) < roundingSeconds).sort((a, b) => distance(a, time) - distance(b, time))[0];

// marked returns the requests that have the entry of some mark.
export function marked(entries, marks) {
  const found = marks.map(mark => mark[0] === 'at' ? entryAt(entries, mark[1]) : entries.find(r => startsAt(r, mark)));
  return groups(entries, useID).filter(request => found.some(r => request.includes(r)));
}

// counterparts returns the requests of which only one side is known, and not a side that has a mark. A link that was made before
// its request had both sides may mean any of them.
export function counterparts(entries, marks) {
  const hasMark = r => marks.some(([role]) => role === r.role);
  return groups(entries, useID).filter(request => distinct(request.map(r => r.role)).length === 1 && !request.some(hasMark));
}
