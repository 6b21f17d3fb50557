// Keeps the page up to date, and handles its controls.
import {limits, loadOverview, loadRoom} from './api.js';
import {nodes, pages, pairs, summary, throughputOf} from './cluster.js';
import {draw, h, isInUse, render} from './dom.js';
import {hashOf, linkIn, linkTo} from './links.js';
import {map} from './map.js';
import {badge, clock, empty, entryID, groups, hiddenNotice, lacksPairs, lostNotices, missingNotices, pairsNotice, unjoinedNotices, useID} from './parts.js';
import {idsAreHidden, roomDetail} from './room.js';
import {endedRooms, failures, legend, liveRooms} from './rooms.js';

const $ = selector => document.querySelector(selector);
const each = (selector, action) => document.querySelectorAll(selector).forEach(action);
const identity = ({cluster}) => [cluster.name && `${cluster.name} · `, `seen from ${cluster.self}`];
const views = {identity, summary, map, failures, live: liveRooms, pages, ended: endedRooms, pairs, nodes};
const dialog = $('dialog');

let overview; // the last answer
let error; // why the last request failed
let samples = []; // of the throughput
let paused = false;
let shown; // the room in the dialog: {id, link, hash, opener, detail}

// staleNotice says why the figures are not live.
function staleNotice() {
  const age = overview && `This is the state at ${clock(overview.time)}. `;
  if (paused) return h('p.notice', h('strong', 'Paused. '), age);
  return error && h('p.notice.bad', h('strong', 'The node does not answer. '), age, `Retrying. (${error.message})`);
}

// drawState draws the alarms, which nothing may hold back.
function drawState() {
  each('.state', state => draw(state, paused ? badge('Paused') : error ? badge('Offline', 'bad') : badge(overview ? 'Updating' : 'Connecting', 'busy')));
  each('.pause', button => draw(button, paused ? 'Resume' : 'Pause'));
  each('.stale', banner => draw(banner, staleNotice()));
  document.body.classList.toggle('still', paused || Boolean(error));
  draw($('#notices'), overview &&
    [unjoinedNotices(overview.cluster.members), lostNotices(overview.cluster.engines), missingNotices(overview.missing), pairsNotice(overview.cluster),
      hiddenNotice(overview.hidden)]);
}

// offerDetails invites the reader only to what the node lets them see.
function offerDetails() {
  const wanted = overview.hidden ? 'number' : 'number or request ID';
  Object.assign($('#search input'), {placeholder: `Room ${wanted}`, ariaLabel: `Find a room by its ${wanted}`});
  $('#events').hidden = Boolean(overview.hidden);
}

// keepingPlace runs an update, and then scrolls so that what the reader aims at in a list stays where it is, although parts
// above it have grown. It does not scroll a new notice out of view.
function keepingPlace(update) {
  const list = [...document.querySelectorAll('.steady:hover'), ...document.querySelectorAll('.steady')].find(isInUse);
  const aims = list ? [list, ...list.querySelectorAll(list.matches(':hover') ? ':hover' : ':focus-within')] : [];
  const tops = new Map(aims.map(aim => [aim, aim.getBoundingClientRect().top]));
  const before = list?.getBoundingClientRect();
  const notices = $('#notices');
  const noticesHeight = notices.offsetHeight;
  update();
  if (notices.offsetHeight > noticesHeight && notices.getBoundingClientRect().bottom > 0) return;
  if (!(before?.bottom > 0 && before.top < innerHeight)) return;
  const aim = aims.findLast(aim => aim.isConnected);
  const shift = () => aim.getBoundingClientRect().top - tops.get(aim);
  scrollBy(0, shift());
  list.scrollBy(0, shift()); // the window may be at its end
}

function drawOverview() {
  for (const [id, view] of Object.entries(views)) render($(`#${id}`), view(overview, samples), shown?.opener);
  // These lists never shrink, because the page below them would jump with every update.
  each('#live, #pages', list => list.style.setProperty('min-height', `${list.offsetHeight}px`));
  offerDetails();
  drawState();
}

async function refreshOverview() {
  try {
    const answer = await loadOverview(overview?.cluster);
    if (paused) return;
    [overview, error] = [answer, null];
  } catch (failure) {
    error = failure;
    return keepingPlace(drawState);
  }
  samples = lacksPairs(overview.cluster) ? [] : [...samples, throughputOf(overview.cluster)].slice(-limits.samples);
  document.title = `${overview.cluster.self} · KVFerry`;
  keepingPlace(drawOverview);
}

// isForgotten reports whether a newer answer only lacks ended entries of an older one. A busy node forgets within seconds.
// Rooms that are only similar, or only lack a side, never stand in for those that had the ID.
function isForgotten(older, newer) {
  if (!older?.entries.length || !older.entries.every(r => r.outcome)) return false;
  if (newer.similar && !older.similar) return true;
  const known = new Set(older.entries.map(entryID));
  if (newer.inferred && !newer.entries.some(r => known.has(entryID(r)))) return true;
  return newer.entries.length < known.size && newer.entries.every(r => known.has(entryID(r)));
}

// lastingLink returns the link to the one request that another link has found, with all its sides. A request ID may be known to
// one side alone. A plain number stays, because it also stands for the attempts and uses that are yet to come.
function lastingLink(link, {entries, similar, inferred}) {
  const isOneRequest = !similar && !inferred && groups(entries, useID).length === 1;
  const isPlainNumber = !link.marks.length && entries.some(r => r.room === link.id.split('.')[0]);
  return isOneRequest && !isPlainNumber ? linkTo(entries, link.marks) : link;
}

// showLink puts a link into the address, unless the reader has just left the dialog's.
function showLink(link) {
  if (location.hash !== shown.hash || location.hash === hashOf(link)) return;
  history.replaceState(history.state, '', hashOf(link));
  shown.hash = location.hash;
}

async function refreshRoom() {
  const room = shown;
  if (!room) return;
  const detail = await loadRoom(room.link).catch(failure => failure);
  if (room !== shown || paused && room.detail) return;
  if (detail.status === 403) return render($('#room'), [idsAreHidden(), hiddenNotice(overview?.hidden)]);
  let notice;
  if (detail instanceof Error) {
    notice = `Cannot load the room: ${detail.message}`;
  } else if (isForgotten(room.detail, detail)) {
    notice = 'Some nodes no longer report this room. This is its last known state.';
  } else {
    room.detail = detail;
    room.link = lastingLink(room.link, detail);
    showLink(room.link);
  }
  draw($('#room-title'), `${room.detail?.similar ? 'Rooms similar to' : 'Room'} ${room.id}`);
  render($('#room'), [notice && h('p.notice', notice), room.detail && roomDetail(room.detail)]);
}

// repeat waits for each answer before it asks again, so that a slow node gets no backlog.
async function repeat(refresh) {
  try {
    if (!paused && !document.hidden) await refresh();
  } finally {
    setTimeout(repeat, limits.refreshMs, refresh);
  }
}

// route opens the room that the URL names as #room=ID, or closes the dialog.
function route() {
  const link = linkIn(location.hash);
  const {id} = link;
  shown = id ? {id, link, hash: location.hash, opener: shown?.opener ?? document.activeElement} : null;
  if (!shown) return dialog.close();
  getSelection().removeAllRanges();
  render($('#room-title'), `Room ${id}`);
  render($('#room'), empty('Loading…'));
  dialog.showModal();
  refreshRoom();
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  render($('#theme'), `Theme: ${theme}`);
}

// storage runs an action on the local storage, which a browser may forbid.
function storage(action) {
  try {
    return action(localStorage);
  } catch {
    return null;
  }
}

$('#theme').addEventListener('click', () => {
  const next = {auto: 'dark', dark: 'light'}[document.documentElement.dataset.theme] ?? 'auto';
  setTheme(next);
  storage(s => s.setItem('kvferry-theme', next));
});
$('#search').addEventListener('submit', event => {
  event.preventDefault();
  const input = $('#search input');
  input.value = input.value.trim();
  if (input.value) location.hash = new URLSearchParams({room: input.value});
  else input.reportValidity();
});
each('.pause', button => button.addEventListener('click', () => {
  paused = !paused;
  drawState();
}));
$('#close').addEventListener('click', () => dialog.close());
dialog.addEventListener('close', () => {
  if (dialog.open || !shown) return;
  const {opener} = shown;
  shown = null;
  if (!history.state?.followsPage) return history.replaceState(null, '', location.pathname + location.search);
  // The earlier address may name a part of the page, such as #pairs, to which the browser then moves the focus.
  addEventListener('hashchange', () => opener.focus({preventScroll: true}), {once: true});
  history.back();
});
// The rooms of one dialog share an entry of the history, so that Back leads to none that was closed.
dialog.addEventListener('click', event => {
  const link = event.target.closest('a');
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
  event.preventDefault();
  history.replaceState(history.state, '', link.href);
  route();
});
addEventListener('keydown', event => event.key === 'Tab' && document.body.classList.add('tabbing'));
addEventListener('pointerdown', () => document.body.classList.remove('tabbing'));
for (const type of ['pointerdown', 'pointermove']) addEventListener(type, event => document.body.classList.toggle('touching', event.pointerType !== 'mouse'));
addEventListener('hashchange', () => {
  const followsPage = !shown;
  route();
  if (shown && !history.state) history.replaceState({followsPage}, '');
});
addEventListener('resize', () => each('#live, #pages', list => list.style.removeProperty('min-height')));

setTheme(storage(s => s.getItem('kvferry-theme')) ?? 'auto');
each('.legend', list => render(list, legend()));
drawState();
repeat(refreshOverview);
repeat(refreshRoom);
route();
