// Fetches the state once a second and shows it. view.rs makes the state.
//
// Every string becomes a text node and never markup, because names and values come from the users of the group.

const POLL_MS = 1000;
const FETCH_TIMEOUT_MS = 5000;
// Points of the chart that are further apart are not connected, and older data is marked with its age.
const CURRENT_MS = 4000;
const NONE = "–";

// ---------------------------------------------------------------------------------------------------- elements

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children.flat().filter(Boolean));
  return made;
}

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

const small = (...text) => element("small", "", ...text);
const quiet = (text) => element("span", "quiet", text);
const note = (level, text) => element("p", `note ${level}`, text);
const figure = (...text) => element("p", "figure", ...text);
// A name in a script that runs from right to left must not reorder the words around it.
const isolated = (text) => element("bdi", "", text);

// A browser hides spaces at the ends of a text, joins those in a row, and shows other kinds alike.
const withSpaces = (key) => isolated(key
  .replace(/^ +| +$| {2,}/g, (spaces) => "␣".repeat(spaces.length))
  .replace(/[^\S ]/g, (space) => `\\u{${space.codePointAt(0).toString(16)}}`));

// Each column is a title and a class. Each row has the content of a cell for each column.
function table(columns, rows) {
  const head = columns.map(([title, className]) => element("th", className, title));
  const body = rows.map((row) => element("tr", "", row.map((content, at) => {
    const cell = element("td", columns[at][1], element("div", "", content));
    cell.dataset.title = columns[at][0];
    return cell;
  })));
  return element("table", "", element("thead", "", element("tr", "", head)), element("tbody", "", body));
}

// Replaces only the nodes that differ, so that selected text and scroll positions stay.
function patch(old, fresh) {
  const children = [...fresh.childNodes];
  while (old.childNodes.length > children.length) old.lastChild.remove();
  children.forEach((child, at) => {
    const present = old.childNodes[at];
    if (!present) old.append(child);
    else if (present.cloneNode().isEqualNode(child.cloneNode())) patch(present, child);
    else present.replaceWith(child);
  });
}

function fill(id, ...children) {
  patch(document.getElementById(id), element("div", "", ...children));
}

// ---------------------------------------------------------------------------------------------------- numbers

const count = (number) => (number === null ? NONE : number.toLocaleString("en-US"));

function bytes(number) {
  if (number === null) return NONE;
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(number, 1)) / 10), units.length - 1);
  const scaled = number / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 100 ? 1 : 0))} ${units[power]}`;
}

function duration(ms) {
  const units = [["days", 86400], ["h", 3600], ["min", 60]];
  const [unit, seconds] = units.find(([, seconds]) => ms >= 2000 * seconds) ?? ["s", 1];
  return `${count(Math.max(0, Math.round(ms / 1000 / seconds)))} ${unit}`;
}

const localTime = (time) => new Date(time).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });
const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

// ---------------------------------------------------------------------------------------------------- sections

function showVerdict(level, text) {
  document.getElementById("verdict").className = level;
  fill("verdict", text);
  document.title = `${text} · quorate`;
}

function problems({ problems }) {
  const items = problems.map(({ level, text }) => element("li", level, isolated(sentence(text))));
  return items.length > 0 && element("ul", "", items);
}

function leader({ leader, revision }) {
  const facts = [leader && `term ${count(leader.term)}`, revision !== null && `revision ${count(revision)}`];
  const name = leader?.name ? [" ", quiet(isolated(leader.name))] : [];
  return [figure(leader ? `Member ${leader.id}` : "None known", ...name), small(facts.filter(Boolean).join(" · "))];
}

function room({ room }) {
  if (!room) return figure(NONE);
  const percent = (100 * room.used) / Math.max(room.quota, 1);
  const level = percent >= 90 ? "bad" : percent >= (room.of ? 80 : 75) ? "warning" : "";
  const filled = shape("rect", { width: `${Math.min(Math.max(percent, 1), 100)}%`, height: "100%" });
  return [
    figure(`${bytes(room.used)} `, quiet(`of ${bytes(room.quota)}`)),
    shape("svg", { class: `bar ${level}`, "aria-hidden": true }, filled),
    small(`${Math.floor(percent)} % of ${room.of ? `the quota, on member ${room.of}` : "the anchor's limit"}`),
  ];
}

function requests({ requests: { points, span_ms } }) {
  const peak = Math.max(0, ...points.map(([, rate]) => rate));
  // The chart begins with half a minute, and grows to the whole span.
  const span = Math.min(span_ms, Math.max(1, Math.ceil((points[0]?.[0] ?? 0) / 30000)) * 30000);
  const runs = [];
  points.forEach(([age, rate], at) => {
    if (at === 0 || points[at - 1][0] - age > CURRENT_MS) runs.push([]);
    runs.at(-1).push([100 - (100 * age) / span, 100 - (95 * rate) / Math.max(peak, 10)]);
  });
  const shapes = runs.flatMap((run) => [
    shape("polygon", { points: [[run[0][0], 100], ...run, [run.at(-1)[0], 100]].join(" ") }),
    shape("polyline", { points: run.join(" ") }),
  ]);
  const chart = { class: "chart", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true };
  const last = points.at(-1);
  return [
    element("div", "", figure(last && last[0] < CURRENT_MS ? count(last[1]) : NONE), small("with about 10 from this page")),
    element("div", "", shape("svg", chart, ...shapes), element("div", "axis",
      small(`${duration(span)} ago`), last && small(`peak ${count(peak)}`), small("now"))),
  ];
}

function members({ members, autopilot }) {
  const columns = [["Member"], ["Address"], ["Role", "short"], ["Health"], ["Version", "short"],
    ["Entries behind", "number"], ["In use", "number"], ["Requests/s", "number"]];
  const rows = members.map((member) => [
    [element("strong", "", member.id), member.name && " ", member.name && isolated(member.name)],
    [element("span", "mono", member.address), member.process && small("process ", isolated(member.process))],
    element("span", member.role === "leader" ? "leader" : "", member.role),
    [element("span", `dot ${member.level}`, member.health), member.why && small(member.why)],
    member.version ?? NONE,
    count(member.behind),
    bytes(member.used),
    count(member.rate),
  ]);
  return [
    rows.length > 0 ? table(columns, rows) : note("neutral", "The members are listed as soon as one answers."),
    ...autopilot.map((line) => note("neutral", ["Autopilot: ", isolated(line)])),
  ];
}

// Says how old a list is and why, unless it is current.
function freshness({ last, age_ms, pause_ms, error }) {
  if (!last) return note("neutral", error ? `Not read: ${error}.` : "Reading…");
  const age = `This list is ${duration(age_ms)} old`;
  if (error) return note("warning", `${age}: ${error}.`);
  if (pause_ms > CURRENT_MS) return note("neutral", `${age}. To spare the group, it is read every ${duration(pause_ms)}.`);
  return age_ms > CURRENT_MS && note("warning", `${age}.`);
}

// The value is the name of a holder or candidate. A waiter that has none is told from the others by its session.
function contender({ value, owner, lease }, isHolder) {
  const process = owner ?? (lease ? `lease ${lease}` : "no lease");
  return element("div", "",
    value ? [isolated(value), owner && quiet(` · ${owner}`)] : process,
    lease && (value ? isHolder : owner) && small(`session ${lease}`));
}

function queues({ queues }) {
  if (!queues.last) return freshness(queues);
  const { listed, contenders, is_complete, leaderless_source } = queues.last;
  const rows = listed.map(({ kind, name, length, held, first: [holder, ...waiters] }) => [
    [isolated(name), small(kind)],
    contender(holder, true),
    length === 1 ? NONE : [
      ...waiters.map((waiter) => contender(waiter, false)),
      length > waiters.length + 1 && small(`and ${count(length - waiters.length - 1)} more`),
    ],
    holder.token,
    held ? `${held.is_lower_bound ? "≥ " : ""}${duration(held.ms)}` : NONE,
  ]);
  return [
    freshness(queues),
    leaderless_source && note("warning", `Read from member ${leaderless_source}, which knew no leader: holders may have changed or lost their sessions.`),
    !is_complete && note("neutral", `Only the first ${count(listed.length)} are listed. There are ${count(contenders)} holders and waiters in all.`),
    rows.length > 0 && table([["Name"], ["Holder"], ["Waiting"], ["Fencing token", "number"], ["Held for", "number"]], rows),
    rows.length === 0 && is_complete && note("neutral", "No lock is held, and no election has a candidate."),
  ];
}

// A group that has no configurations, shards or jobs gets no card for them.
function workList(reading, command, columns, rowsOf) {
  if (!reading.last) return reading.error && freshness(reading);
  const { listed, is_complete } = reading.last;
  const broken = listed.filter((it) => it.error);
  return listed.length > 0 && [
    freshness(reading),
    !is_complete && note("neutral", `Only the first ${count(listed.length)} are listed. quorate ${command} lists all.`),
    ...broken.map((it) => note("warning", [isolated(it.name), ": ", isolated(it.error)])),
    table(columns, listed.filter((it) => !it.error).flatMap(rowsOf)),
  ];
}

function work({ work }) {
  const { silent_members } = work.last ?? {};
  const columns = [["Name"], ["State", "short"], ["Process"], ["Why"]];
  const level = ({ is_fault, state }) => (is_fault ? "bad" : ["running", "scheduled"].includes(state) ? "good" : "neutral");
  const since = ({ state, since_ms }) => {
    const age = duration(Date.now() - since_ms);
    return small(["scheduled", "suspended"].includes(state) ? `last run ${age} ago` : `for ${age}`);
  };
  const list = workList(work, "work", columns, (row) => [[
    [isolated(row.name), small(row.kind)],
    [element("span", `dot ${level(row)}`, row.state), row.since_ms !== null && since(row)],
    row.process ? isolated(row.process) : NONE,
    row.detail ? isolated(row.detail) : NONE,
  ]]);
  if (!work.last || !list) return list;
  return [...list, silent_members.length > 0 &&
    note("neutral", ["Not reporting: the members at ", isolated(silent_members.join(", "))])];
}

function shards({ shards }) {
  return workList(shards, "shards", [["Name"], ["Owner"], ["Shards"], ["Count", "number"]], (set) => {
    const row = (owner, part) => [owner, part.shards || NONE, count(part.count)];
    const weight = (it) => it.weight !== 1 && quiet(it.weight === 0 ? " · drains" : ` · weight ${it.weight}`);
    const rows = set.owners.map((it) => row([isolated(it.name), weight(it)], it));
    if (set.processes > rows.length) rows.push([small(`and ${count(set.processes - rows.length)} more`), "", ""]);
    if (set.unowned.count > 0) rows.unshift(row(element("span", "dot warning", "no owner"), set.unowned));
    return rows.map((cells, at) => [at === 0 && [isolated(set.name), quiet(` · ${count(set.count)}`)], ...cells]);
  });
}

function configs({ configs }) {
  const columns = [["Key and processes"], ["Stored value"], ["Revision", "number"]];
  const states = {
    current: ["good", "in use"],
    behind: ["warning", "not seen yet"],
    silent: ["warning", "no report"],
    refuses: ["warning", "refused"],
    blocked: ["bad", "refused: does no work"],
  };
  const dot = ([level, text]) => element("span", `dot ${level}`, text);
  const summary = (it) => {
    if (it.count === 0) return it.is_accepted ? ["good", "accepted"] : ["warning", "not accepted by any process"];
    return [it.current === it.count ? "good" : "warning", `used by ${count(it.current)} of ${count(it.count)}`];
  };
  const process = ({ name, state, detail, revision }) => [
    small(isolated(name)),
    [dot(states[state]), detail && small(isolated(detail))],
    revision === "0" ? "default" : revision ?? NONE,
  ];
  return workList(configs, "config status", columns, (it) => [
    [isolated(it.name), [element("span", "mono", isolated(it.value)), dot(summary(it))], it.revision],
    ...it.processes.map(process),
  ]);
}

function jobs({ jobs }) {
  const levels = { succeeded: "good", failed: "bad", interrupted: "warning" };
  const now = Date.now();
  const lastRun = ({ outcome, error, process, started_ms, took_ms }) => [
    element("span", `dot ${levels[outcome] ?? "neutral"}`, outcome),
    took_ms !== null && quiet(` · took ${took_ms < 2000 ? `${took_ms} ms` : duration(took_ms)}`),
    error && small(isolated(error)),
    small(`started ${duration(now - started_ms)} ago by `, isolated(process)),
  ];
  const nextRun = (at) => {
    // A slot that has passed after the read may have started since.
    const isLate = now - jobs.age_ms - at > CURRENT_MS;
    const when = at > now ? `in ${duration(at - now)}` : "due";
    return [isLate ? element("span", "dot warning", `due for ${duration(now - at)}`) : when, small(localTime(at))];
  };
  return workList(jobs, "jobs", [["Name"], ["Last run"], ["Next run", "number"]], (job) => [[
    [isolated(job.name), small(job.schedule)],
    job.last ? lastRun(job.last) : quiet("none yet"),
    job.next_ms === null ? NONE : nextRun(job.next_ms),
  ]]);
}

function leases({ leases }) {
  if (!leases.last) return freshness(leases);
  const { listed, count: all } = leases.last;
  const rows = listed.map(({ id, owner, holds, remaining_ms, ttl_ms }) => [
    element("span", "mono", id),
    owner ? isolated(owner) : quiet("unknown"),
    holds.length === 0 ? NONE : [
      ...holds.slice(0, 3).map((name) => element("div", "", isolated(name))),
      holds.length > 3 && small("and more"),
    ],
    [duration(remaining_ms), quiet(` of ${duration(ttl_ms)}`)],
  ]);
  return [
    freshness(leases),
    all > listed.length && note("neutral", `${count(listed.length)} of ${count(all)} are listed, holders first.`),
    rows.length > 0
      ? table([["Lease", "short"], ["Process"], ["Holds"], ["Time left", "number"]], rows)
      : note("neutral", "There is no session and no lease."),
  ];
}

function events({ events }) {
  const items = events.map((event) =>
    element("li", `dot ${event.level}`, sentence(event.text), small(`${duration(event.age_ms)} ago · ${event.by}`)));
  return items.length > 0 ? element("ul", "", items) : note("neutral", "No member has reported an event.");
}

// ---------------------------------------------------------------------------------------------------- keys

const byId = (id) => document.getElementById(id);
// The prefix of the list, the first key of each part up to the shown one, and that of the next part. All are percent-encoded.
const position = { prefix: "", starts: [""], next: null, open: null };
const questions = { keys: 0, value: 0 };

// Fills an element with an answer of browse.rs. A slow answer does not replace that of a later question.
async function ask(id, query, render) {
  const number = ++questions[id];
  const answer = await fetch(`keys.json?${query}`, { signal: AbortSignal.timeout(2 * FETCH_TIMEOUT_MS) })
    .then(async (response) => (response.ok ? response.json() : { error: (await response.text()).trim() }))
    .catch(() => ({ error: "quorate ui does not answer" }));
  if (number === questions[id]) fill(id, answer.error ? note("warning", `Not read: ${answer.error}.`) : render(answer));
}

function keyList({ listed, next, is_limited }) {
  position.next = next;
  enablePaging({ previous: position.starts.length > 1, next });
  const rows = listed.map(({ id, key, lease, expires_at, revision }) => [
    [
      Object.assign(element("button", "", withSpaces(key)), { value: id }),
      lease && small(`lease ${lease}`),
      expires_at && small(`expires ${localTime(expires_at)}`),
    ],
    revision,
  ]);
  return [
    note("neutral", [`As of ${localTime(Date.now())}.`, is_limited && " Only keys that are granted to this user are listed."]),
    rows.length > 0 ? table([["Key"], ["Revision", "number"]], rows) : note("neutral", "No key was found."),
  ];
}

function keyValue({ key, value, size, shown, created, revision, version }) {
  return [
    element("strong", "", withSpaces(key)),
    small(`${bytes(size)} · version ${count(version)} · created at revision ${created}, written at ${revision}`),
    shown < size && note("warning", `Only the first ${bytes(shown)} are shown. quorate get prints all.`),
    size > 0 && element("pre", "mono", value),
  ];
}

// A button that is disabled loses the keyboard's focus, so the other one takes it.
function enablePaging(enabled) {
  const focused = document.activeElement.id;
  for (const id of ["previous", "next"]) byId(id).disabled = !enabled[id];
  if (focused in enabled && !enabled[focused]) byId(focused === "next" ? "previous" : "next").focus();
}

// A slow group gets no further question before it has answered.
async function refreshValue() {
  const { open } = position;
  if (!open || open.isAsked || !byId("browse").open) return;
  open.isAsked = true;
  await ask("value", `key=${open.key}`, keyValue);
  open.isAsked = false;
}

function listKeys(starts) {
  position.starts = starts;
  position.next = null;
  position.open = null;
  questions.value++;
  fill("keys", note("neutral", "Reading…"));
  fill("value", note("neutral", "Choose a key to see its value."));
  ask("keys", `prefix=${position.prefix}&from=${starts.at(-1)}`, keyList);
}

byId("browse").addEventListener("toggle", ({ target }) => target.open && listKeys(position.starts));
byId("browse").addEventListener("submit", (event) => {
  event.preventDefault();
  position.prefix = encodeURIComponent(byId("prefix").value);
  listKeys([""]);
});
byId("previous").addEventListener("click", () => position.starts.length > 1 && listKeys(position.starts.slice(0, -1)));
byId("next").addEventListener("click", () => position.next && listKeys([...position.starts, position.next]));
byId("keys").addEventListener("click", async ({ target }) => {
  const key = target.closest("button")?.value;
  if (!key) return;
  position.open = { key };
  fill("value", note("neutral", "Reading…"));
  await refreshValue();
  // In a narrow window the value is below the whole list.
  byId("value").scrollIntoView({ block: "nearest" });
});

// ---------------------------------------------------------------------------------------------------- polling

const SECTIONS = { work, problems, leader, room, requests, members, queues, configs, shards, jobs, leases, events };
const main = document.querySelector("main");
let shownAt = null;
let isFetching = false;

function show(state) {
  showVerdict(state.verdict.level, state.verdict.text);
  fill("group", state.group_name && [isolated(state.group_name), " · "], state.group && `group ${state.group}`);
  fill("auth", state.has_auth !== null && `authentication is ${state.has_auth ? "on" : "off"}`);
  for (const [id, section] of Object.entries(SECTIONS)) fill(id, section(state));
  main.classList.remove("old");
  shownAt = new Date();
}

function showOld(cause) {
  const since = shownAt && localTime(shownAt);
  showVerdict("neutral", since ? `${cause} The data below is old: it is from ${since}.` : cause);
  main.classList.add("old");
}

async function poll() {
  if (isFetching) return;
  isFetching = true;
  try {
    const response = await fetch("state.json", { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) });
    if (response.status === 403) return showOld("Open the address that quorate ui has printed at its start.");
    if (!response.ok) throw new Error(`status ${response.status}`);
    show(await response.json());
    refreshValue();
  } catch (error) {
    console.warn(error);
    showOld("quorate ui does not answer.");
  } finally {
    isFetching = false;
  }
}

// A browser runs the timers of a hidden tab rarely or not at all.
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  if (shownAt && new Date() - shownAt > CURRENT_MS) showOld("Asking the members…");
  poll();
});
setInterval(poll, POLL_MS);
poll();
