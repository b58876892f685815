// Asks PD once a second how it stands and shows the answer. No framework, no build, no request to
// anywhere else. Everything from PD is put in as text, never as markup.

const EVERY_MS = 1000;
const HIDDEN_EVERY_MS = 15000; // who looks at another tab still sees the title of this one
const DEADLINE_MS = 4000;
const STALE_AFTER_MS = 5000;
const HISTORY_MS = 120000; // a link's lag is drawn for so long
const GAP_MS = 2 * HIDDEN_EVERY_MS; // no line is drawn where nobody asked for longer
const RELOAD_AFTER_MS = 60000; // while PDs of two versions take turns, the page is not loaded again and again
const ROWS_MAX = 256; // groups of a cluster that are drawn, those with trouble first

const STATES = {
  live: 'live', 'catching-up': 'catching up', merging: 'merging', paused: 'paused',
  fenced: 'fenced', disconnected: 'disconnected', stalled: 'stalled', parked: 'parked', refused: 'refused',
  'needs-merge': 'needs merge', unknown: 'unknown', idle: 'nothing to send',
};

const MARKS = { ok: '✓', warn: '▲', bad: '✕', stale: '?' };

const MOVING = ['live', 'catching-up', 'merging']; // news travel without anybody doing anything

const byId = (id) => document.getElementById(id);
const loadedAt = Date.now();
let history = new Map(); // "east→west" -> times and lags in seconds, newest last
let answeredAt = 0;
let complaint = ''; // why the last question has no answer
let level = 'wait'; // of the last answer
let version = ''; // of the page that PD has

// ---- small helpers ----

function make(tag, attributes = {}, ...children) {
  const svg = ['svg', 'path', 'title'].includes(tag);
  const element = svg
    ? document.createElementNS('http://www.w3.org/2000/svg', tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== null && value !== false) {
      element.setAttribute(name, value === true ? '' : value);
    }
  }
  element.append(...children.filter((child) => child !== null && child !== undefined));
  return element;
}

// Makes a node like another one, and touches only what differs: numbers change every second, while
// selections, focus, scroll positions, tooltips and movements stay.
function patch(node, like) {
  if (node.nodeName !== like.nodeName) {
    node.replaceWith(like);
  } else if (node.nodeType === Node.TEXT_NODE) {
    if (node.data !== like.data) node.data = like.data;
  } else {
    const ours = (name) => name !== 'open'; // that is the reader's
    for (const name of node.getAttributeNames().filter(ours)) {
      if (!like.hasAttribute(name)) node.removeAttribute(name);
    }
    for (const name of like.getAttributeNames().filter(ours)) {
      if (node.getAttribute(name) !== like.getAttribute(name)) node.setAttribute(name, like.getAttribute(name));
    }
    draw(node, [...like.childNodes]);
  }
}

function draw(parent, children) {
  const there = [...parent.childNodes];
  children.forEach((child, n) => (n < there.length ? patch(there[n], child) : parent.append(child)));
  there.slice(children.length).forEach((child) => child.remove());
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// What stands between backquotes is a name.
function marked(line) {
  return line.split('`').map((part, n) => (n % 2 ? make('code', {}, part) : document.createTextNode(part)));
}

function seconds(value) {
  if (value === null || value === undefined) return '–';
  if (value === 0) return '0';
  if (value < 0.00095) return '<1 ms';
  if (value < 0.995) return `${Math.round(value * 1000)} ms`;
  if (value < 59.5) return `${value.toFixed(1)} s`;
  if (value < 3570) return `${Math.round(value / 60)} min`;
  if (value < 172800) return `${(value / 3600).toFixed(1)} h`;
  return `${Math.round(value / 86400)} days`;
}

const ago = (value) => `${value < 59.5 ? `${Math.round(value)} s` : seconds(value)} ago`;

function bytes(value) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  let unit = 0;
  while (value >= 1023.5 && unit < units.length - 1) { value /= 1024; unit += 1; }
  return `${value >= 10 || unit === 0 ? Math.round(value) : value.toFixed(1)} ${units[unit]}`;
}

const count = (n, one, many = `${one}s`) => `${n.toLocaleString('en')} ${n === 1 ? one : many}`;

// ---- what an answer means ----

function remember(links) {
  const now = Date.now();
  history = new Map(links.map((link) => {
    const name = `${link.from}→${link.to}`;
    const lately = (history.get(name) ?? []).filter(({ at }) => now - at < HISTORY_MS);
    return [name, [...lately, ...(link.current_lag_seconds === null ? [] : [{ at: now, lag: link.current_lag_seconds }])]];
  }));
}

const stateOf = (link) => link.state ?? (link.standing && link.groups_wanted === 0 ? 'idle' : 'unknown');

// ---- clusters ----

function member(process, does) {
  return make('li', {},
    make('span', { class: process.alive ? 'dot' : 'dot silent' },
      process.name, process.alive ? '' : ' down'),
    make('span', { class: 'does' }, does));
}

function datacenter(name, status, leads) {
  const { map } = status;
  const nodes = map.nodes.filter((node) => node.datacenter === name);
  const syncers = map.syncers.filter((syncer) => syncer.datacenter === name);
  return make('div', { class: 'dc' },
    make('h4', {}, make('small', {}, 'datacenter '), name),
    make('ul', { class: 'members' },
      ...nodes.map((node) => member(node, `leads ${leads.get(node.name) ?? 0} of ${
        map.groups.filter((group) => group.replicas.some((r) => r.node === node.name)).length}`)),
      ...syncers.map((syncer) => member(syncer, 'syncer'))));
}

function clusterCard(cluster) {
  const { status } = cluster;
  const card = make('article', { class: cluster.here ? 'cluster here' : 'cluster' },
    make('h3', {}, make('small', {}, 'cluster '), cluster.name));
  if (!status) {
    card.append(make('p', {}, cluster.here ? 'unknown' : cluster.error ?? 'not queried yet'));
    return card;
  }
  const { map } = status;
  const leads = new Map();
  for (const node of Object.values(cluster.leaders)) leads.set(node, (leads.get(node) ?? 0) + 1);
  const led = map.groups.length - cluster.leaderless.length;
  card.append(make('p', { title: `map epoch ${map.epoch}` },
    `${led} of ${count(map.groups.length, 'group')} with a leader · ${count(map.namespaces.length, 'namespace')}`));
  if (cluster.error) card.append(make('p', {}, cluster.error));
  const names = new Set([...map.nodes, ...map.syncers].map((process) => process.datacenter));
  card.append(make('div', { class: 'dcs' }, ...[...names].sort().map((name) => datacenter(name, status, leads))));
  return card;
}

// ---- links ----

function arrow(link, leftwards) {
  const state = stateOf(link);
  const broken = !MOVING.includes(state) && state !== 'idle';
  const moving = !broken && link.lag_p50_seconds !== null;
  const line = make('path', {
    d: leftwards ? 'M298 8H8' : 'M2 8H292', fill: 'none', stroke: 'currentColor', 'stroke-width': 2,
    'stroke-dasharray': broken ? '2 7' : moving ? '10 6' : null,
    class: moving ? 'flowing' : null, 'vector-effect': 'non-scaling-stroke',
  });
  const svg = make('svg', { viewBox: '0 0 300 16', preserveAspectRatio: 'none', 'aria-hidden': 'true', 'data-state': state }, line);
  const head = make('path', { d: leftwards ? 'M10 2L0 8l10 6z' : 'M290 2l10 6-10 6z', fill: 'currentColor' });
  svg.append(broken ? make('path', { d: 'M144 3l12 10M156 3l-12 10', stroke: 'currentColor', 'stroke-width': 2 }) : head);
  return svg;
}

function spark(name) {
  const lags = history.get(name) ?? [];
  const most = Math.max(0, ...lags.map(({ lag }) => lag));
  const now = lags.at(-1)?.at;
  const steps = lags.map(({ at, lag }, n) => {
    const joined = n > 0 && at - lags[n - 1].at < GAP_MS;
    const x = 300 - ((now - at) / HISTORY_MS) * 300;
    return `${joined ? 'L' : 'M'}${x.toFixed(1)} ${(24 - (lag / Math.max(most, 0.05)) * 22).toFixed(1)}`;
  });
  return make('div', { class: 'spark', title: 'lag of the last two minutes' },
    make('svg', { viewBox: '0 0 300 26', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
      make('path', { d: steps.join(''), fill: 'none', stroke: 'currentColor', 'stroke-width': 1.5, 'vector-effect': 'non-scaling-stroke' })),
    make('span', {}, `2 min peak ${seconds(lags.length ? most : null)}`));
}

// Each in a place of its own, so that nothing moves when a number gets longer.
function numbers(link) {
  const strong = (text) => make('b', {}, text);
  const { lag_p50_seconds: p50, lag_p99_seconds: p99, backlog_entries: waiting, different_slots: different } = link;
  const lag = () => {
    if (link.current_lag_seconds !== null) return ['lag ', strong(seconds(link.current_lag_seconds))];
    return link.lag_seconds > 0 ? ['lag at least ', strong(seconds(link.lag_seconds))] : ['lag ', strong('unknown')];
  };
  const undecided = link.undecided_slots ? `, ${count(link.undecided_slots, 'slot')} undecided` : '';
  const facts = [
    lag(),
    p50 !== null && [`last minute p50 ${seconds(p50)}, p99 ${seconds(p99)}`],
    waiting > 0 && [`${waiting.toLocaleString('en')} in backlog${link.backlog_bytes ? `, ${bytes(link.backlog_bytes)}` : ''}`],
    waiting === 0 && link.current_lag_seconds === 0 && ['no backlog'],
    link.merge_done !== null && [`${Math.round(link.merge_done * 100)} % merged`],
    link.runway_seconds !== null && [make('b', { class: 'runway' }, `backlog full in ${seconds(link.runway_seconds)}`)],
    different > 0 && [make('b', { class: 'runway' }, `${count(different, 'slot')} differ${different === 1 ? 's' : ''}`)],
    different === 0 && link.audit_age_seconds !== null && [`compared ${ago(link.audit_age_seconds)}${undecided}`],
    link.rtt_ms !== null && [`round trip ${seconds(link.rtt_ms / 1000)}`],
  ];
  return make('ul', { class: 'numbers' }, ...facts.filter(Boolean).map((fact) => make('li', {}, ...fact)));
}

function linkRow(link, leftwards) {
  const state = stateOf(link);
  const where = link.state && link.affected < link.groups_wanted ? ` in ${link.affected} of ${link.groups_wanted} groups` : '';
  return make('div', { class: 'link' },
    make('div', { class: 'ends' }, make('b', {}, `${link.from} → ${link.to}`),
      make('span', { class: 'state', 'data-state': state }, STATES[state] + where),
      link.standing && link.standing !== 'live'
        ? make('span', { class: 'standing', title: `peer status of ${link.to} at ${link.from}` },
          ` ${link.to} is ${link.standing}`) : ''),
    arrow(link, leftwards),
    ...(link.state || link.groups_wanted > 0 ? [numbers(link), spark(`${link.from}→${link.to}`)] : []),
    MOVING.includes(state) || !link.detail ? null : make('p', { class: 'detail' }, link.detail));
}

function fleet(overview) {
  const cards = overview.clusters.map(clusterCard);
  const pair = cards.length === 2;
  byId('fleet').className = pair ? 'fleet pair' : 'fleet';
  const home = overview.clusters[0]?.name;
  const rows = overview.links.map((link) => linkRow(link, pair && link.from !== home));
  const links = rows.length ? make('div', { class: 'links' }, ...rows) : null;
  const parts = pair ? [cards[0], links ?? make('p', { class: 'empty' }, 'no links'), cards[1]] : [...cards, links];
  return parts.filter((part) => part !== null);
}

// ---- groups ----

// `lags` maps "group/peer" to the current lag, or to null if it is unknown.
function linkCell(links, lags, peer) {
  const link = links.find((one) => one.peer === peer.id);
  if (!link) return make('td', {}, make('span', { class: 'quiet' }, '–'));
  const lag = lags.get(`${link.group}/${peer.id}`) ?? null;
  const shown = lag === null ? make('span', { class: 'quiet' }, ' lag unknown') : ` ${seconds(lag)}`;
  return make('td', { title: link.detail },
    make('span', { class: 'state', 'data-state': link.state }, STATES[link.state] ?? link.state), lag === 0 ? '' : shown,
    link.backlog_entries ? make('span', { class: 'quiet' }, ` ${count(link.backlog_entries, 'entry', 'entries')}`) : '');
}

function groupRow(cluster, group, linksByGroup, lags) {
  const { status } = cluster;
  const leader = cluster.leaders[group.id] ?? null;
  const links = linksByGroup.get(group.id) ?? [];
  const namespace = status.map.namespaces.find((one) => one.id === group.namespace);
  const replicas = group.replicas.map((replica) => {
    const node = status.map.nodes.find((one) => one.name === replica.node);
    const last = status.replicas.find((one) => one.group === group.id && one.replica === replica.id);
    return make('span', {
      class: `replica dot${node?.alive ? '' : ' silent'}${replica.node === leader ? ' leads' : ''}`,
      title: `replica ${replica.id} in ${node?.datacenter ?? '?'}, applied ${last ? `${last.applied.term}-${last.applied.index}` : 'nothing yet'}`,
    }, replica.node);
  });
  const hold = group.learners.map((learner) => learner.syncer).join(', ');
  return make('tr', {},
    make('td', { class: 'number' }, String(group.id)),
    make('td', {}, namespace?.name ?? '?'),
    make('td', { class: 'number' }, `${group.slots.first}–${group.slots.last}`),
    make('td', {}, leader ?? make('span', { class: 'none' }, '✕ none'),
      leader && leader !== group.preferred_leader ? make('span', { class: 'quiet' }, ` (prefers ${group.preferred_leader})`) : ''),
    make('td', {}, ...replicas),
    make('td', {}, hold || make('span', { class: 'quiet' }, '–')),
    ...status.map.peers.map((peer) => linkCell(links, lags, peer)));
}

function groupTable(cluster) {
  const { status } = cluster;
  if (!status) {
    return make('details', {}, make('summary', {}, cluster.name, ' ', make('small', {}, 'unknown')),
      make('p', { class: 'empty' }, cluster.error ?? 'not queried yet'));
  }
  const linksByGroup = new Map();
  for (const link of status.links) {
    linksByGroup.set(link.group, [...(linksByGroup.get(link.group) ?? []), link]);
  }
  const lags = new Map((status.health?.lags ?? []).map((lag) => [`${lag.group}/${lag.peer}`, lag.seconds]));
  const troubled = (group) => cluster.leaderless.includes(group.id)
    || (linksByGroup.get(group.id) ?? []).some((link) => link.state !== 'live');
  let { groups } = status.map;
  const cut = groups.length > ROWS_MAX;
  if (cut) groups = [...groups].sort((a, b) => troubled(b) - troubled(a) || a.id - b.id).slice(0, ROWS_MAX);
  const head = ['Group', 'Namespace', 'Slots', 'Leader', 'Replicas', 'Syncer',
    ...status.map.peers.map((peer) => `to ${peer.name}`)];
  return make('details', { open: cluster.here },
    make('summary', {}, cluster.name, ' ', make('small', {}, count(status.map.groups.length, 'group'))),
    status.map.groups.length === 0
      ? make('p', { class: 'empty' }, 'No groups yet. They are created with the first namespace.')
      : make('div', { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': `groups of ${cluster.name}` },
        make('table', {},
          make('thead', {}, make('tr', {}, ...head.map((title) => make('th', { scope: 'col', class: ['Group', 'Slots'].includes(title) ? 'number' : null }, title)))),
          make('tbody', {}, ...groups.map((group) => groupRow(cluster, group, linksByGroup, lags))))),
    cut ? make('p', { class: 'empty' }, `The first ${ROWS_MAX} are shown, those with problems first.`) : null);
}

// ---- the loop ----

function say(now, sentence) {
  const verdict = byId('verdict');
  // Told aloud when it matters, and not whenever a number in it changes.
  if (verdict.dataset.level !== now) setText(byId('news'), sentence.replaceAll('`', ''));
  verdict.dataset.level = now;
  draw(byId('sentence'), marked(sentence));
}

function show(overview) {
  remember(overview.links);
  ({ level } = overview.verdict);
  say(level, overview.verdict.sentence);
  setText(byId('cluster'), overview.clusters[0]?.name ?? '');
  const problems = overview.clusters.flatMap((cluster) => [
    ...cluster.status?.problems ?? [], ...(cluster.status?.health?.notices ?? []).map((line) => `note: ${line}`)]
    .map((line) => (cluster.here ? line : `${cluster.name}: ${line}`)));
  const onlyNotes = overview.clusters.every((cluster) => !cluster.status?.problems.length);
  setText(byId('problems-title'), onlyNotes ? 'Notes' : 'Problems');
  byId('problems').hidden = problems.length === 0;
  draw(byId('problem-list'), problems.map((line) => make('li', {}, ...marked(line))));
  draw(byId('fleet'), fleet(overview));
  draw(byId('groups'), overview.clusters.map(groupTable));
  setText(byId('source'), `reported by ${overview.pd}`);
}

function showFreshness() {
  const age = Date.now() - answeredAt;
  // A hidden page asks seldom: there an answer is old when the next question had none.
  const stale = answeredAt !== 0 && age > STALE_AFTER_MS && (complaint !== '' || !document.hidden);
  const lost = complaint !== '' && (stale || answeredAt === 0);
  document.body.classList.toggle('stale', stale);
  const fresh = stale ? `last update ${ago(age / 1000)}` : 'live';
  setText(byId('freshness'), answeredAt === 0 ? 'connecting' : fresh);
  if (lost) {
    const old = answeredAt === 0 ? '' : ' The data below is stale.';
    say('warn', `PD is not responding: ${complaint}.${old} Nodes serve clients without PD.`);
  }
  const mark = stale || lost ? MARKS.stale : MARKS[level] ?? '';
  const name = byId('cluster').textContent;
  document.title = [mark, name, name && '·', 'Flotilla'].filter(Boolean).join(' ');
}

// This page may stay open over upgrades of PD: it must be the one that the new PD has.
function isOutdated(overview) {
  version ||= overview.page;
  return version !== overview.page && Date.now() - loadedAt > RELOAD_AFTER_MS;
}

async function ask() {
  try {
    const asked = fetch('/api/v1/overview', { signal: AbortSignal.timeout(DEADLINE_MS), cache: 'no-store' });
    const answer = await asked.catch((error) => {
      throw new Error(error.name === 'TimeoutError' ? 'request timed out' : 'no connection');
    });
    if (!answer.ok) throw new Error(`HTTP status ${answer.status}`);
    const overview = await answer.json();
    if (isOutdated(overview)) window.location.reload();
    answeredAt = Date.now();
    complaint = '';
    show(overview);
  } catch (error) {
    complaint = error.message;
  }
  showFreshness();
}

let wake = () => {};

async function run() {
  for (;;) {
    await ask();
    await new Promise((done) => {
      wake = done;
      setTimeout(done, document.hidden ? HIDDEN_EVERY_MS : EVERY_MS);
    });
  }
}

document.addEventListener('visibilitychange', () => {
  showFreshness();
  if (!document.hidden) wake();
});
setInterval(showFreshness, EVERY_MS);
run();
