// How states, durations and times are displayed. Each state has a shape as well as a colour.

import { h } from "./dom.js";
import { OFFLINE, ORDER } from "./tables.js";

const STATES = {
  converged: ["●", "good", "Runs the desired revision"],
  ready: ["●", "good", "Runs the desired revision"],
  healthy: ["●", "good", "Passes its health checks"],
  active: ["●", "good", "Currently in effect"],
  done: ["●", "good", "Complete"],
  ok: ["●", "good", "Succeeded"],
  current: ["●", "good", "Uses the current version"],
  scheduled: ["◷", "busy", "Works, and starts a change later"],
  changing: ["◐", "busy", "Applying a change"],
  critical: ["▲", "bad", "Needs attention now"],
  warning: ["◆", "warn", "Needs attention soon"],
  info: ["○", "quiet", "Can wait"],
  silenced: ["○", "quiet", "In maintenance"],
  not_installed: ["◌", "quiet", "Has never connected"],
  staged: ["◐", "busy", "Already uses the version of the rollout in progress"],
  downloading: ["◐", "busy", "Downloading the artifact"],
  updating: ["◐", "busy", "Switching to another version"],
  outdated: ["◆", "warn", "Still uses an earlier version"],
  fell_back: ["◆", "warn", "Runs as a fallback, because another version has failed"],
  succeeded: ["●", "good", "Finished successfully"],
  crashed: ["▲", "bad", "Has exited unexpectedly"],
  "timed-out": ["▲", "bad", "Exceeded its time limit"],
  interrupted: ["✕", "bad", "Was stopped before it finished"],
  rejected: ["✕", "bad", "The server did not accept the request"],
  applying: ["◐", "busy", "Applying the new revision"],
  running: ["◐", "busy", "In progress"],
  held: ["◐", "busy", "Has the revision, but does not run it yet"],
  leaving: ["◐", "busy", "Stopping roles that were removed"],
  progressing: ["◐", "busy", "Starting"],
  reached: ["◐", "busy", "Runs on all servers that are online"],
  prepared: ["◐", "busy", "Distributed to the servers, but not running yet"],
  coming: ["◐", "busy", "Receiving the revision"],
  degraded: ["◆", "warn", "Running, but unhealthy"],
  stale: ["◆", "warn", "Its site relay cannot reach the coordinator"],
  silent: ["◆", "warn", "Does not respond"],
  paused: ["◇", "warn", "Waiting to be resumed"],
  unknown: ["◇", "quiet", "Has not reported its state yet"],
  protected: ["●", "good", "A synced standby could take over"],
  leader: ["●", "good", "Leads the store"],
  follower: ["●", "good", "Keeps up with the leader of the store"],
  lagging: ["◆", "warn", "Is far behind the leader of the store"],
  unprotected: ["◆", "warn", "No standby could take over"],
  no_active: ["▲", "bad", "No instance is active"],
  cancelled: ["○", "quiet", "Was cancelled before it started"],
  skipped: ["○", "quiet", "Was left out"],
  pending: ["○", "quiet", "Has not accepted the revision yet"],
  offline: ["○", "quiet", "Not connected; catches up when it reconnects"],
  waiting: ["○", "quiet", "Not started yet"],
  queued: ["○", "quiet", "Starts when its server reconnects"],
  maintenance: ["○", "quiet", "In maintenance, so failures are not reported"],
  parked: ["○", "quiet", "Not assigned to a site in the document"],
  withdrawn: ["○", "quiet", "Was prepared and then withdrawn"],
  superseded: ["○", "quiet", "Replaced by a newer revision"],
  refused: ["▲", "bad", "Cannot run the revision"],
  blocked: ["▲", "bad", "Its site relay cannot store the revision"],
  failed: ["▲", "bad", "Has failed"],
  reverted: ["▲", "bad", "Returned to the previous revision, because the new one was not confirmed in time"],
  stopped: ["▲", "bad", "Stopped after a failure"],
  lost: ["✕", "bad", "Disconnected during the change"],
  stranded: ["✕", "bad", "Cannot reconnect until an operator intervenes"],
  aborted: ["✕", "bad", "Was undone"],
};
STATES.absent = STATES.offline;
const LABELS = { parked: "unassigned", absent: "offline", coming: "receiving", lost: "offline", no_active: "no active instance", not_installed: "not installed" };

// A server in one of these states is not connected. `lost` is also labelled offline, but keeps the colour of a failure.
export const serverState = (sync) => (sync !== "lost" && OFFLINE.includes(sync) ? "offline" : sync);

// Whether a server works and is not changing, although a change may be scheduled.
export const isReady = ({ sync, linked, health }) => linked && (sync === "converged" || (sync === "held" && health !== "degraded"));

// Describes the number of servers in each state, as in `2 converged, 1 offline`.
export function countedStates(counts) {
  const byLabel = Map.groupBy(Object.entries(counts).filter(([, number]) => number > 0), ([state]) => look(serverState(state)).label);
  return [...byLabel].map(([label, entries]) => `${sum(entries.map(([, number]) => number))} ${label}`).join(", ");
}

export const severity = (state) => ORDER.indexOf(state);
export const worst = (states) => states.reduce((a, b) => (severity(b) < severity(a) ? b : a));

// Orders states of any kind by how much attention they need.
export const urgency = (state) => ["bad", "warn", "busy", "quiet", "good"].indexOf(look(state).tone);

export function look(state) {
  const [shape, tone, meaning] = STATES[state] ?? ["◇", "quiet", state];
  return { shape, tone, meaning, label: LABELS[state] ?? state };
}

export function badge(state, text = look(state).label) {
  const { shape, tone, meaning } = look(state);
  return h("span", { class: `state ${tone}`, title: meaning }, h("span", { "aria-hidden": "true" }, shape), ` ${text}`);
}

export function age(seconds) {
  if (seconds === null || seconds === undefined) return "";
  if (seconds < 1) return "under 1 s";
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} days`;
}

// Unlike `age`, this keeps the precision of a measurement, as in `420 ms`, `2.5 s` or `6 min 31 s`.
export function duration(ms) {
  if (ms < 999.5) return `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 60) return `${(ms / 1000).toFixed(1)} s`;
  return seconds < 7200 ? `${Math.floor(seconds / 60)} min ${seconds % 60} s` : age(seconds);
}

// Displays the time since a moment in milliseconds. `tick` updates all such durations within an element.
export function lasting(since) {
  return h("span", { "data-since": Math.round(since) }, age((Date.now() - since) / 1000));
}

export function tick(place) {
  for (const one of place.querySelectorAll("[data-since]")) one.textContent = age((Date.now() - Number(one.dataset.since)) / 1000);
}

// Displays a time in the browser's time zone, with UTC as the tooltip.
export function time(seconds) {
  if (!seconds) return "";
  const date = new Date(seconds * 1000);
  const iso = date.toISOString().replace(/\.\d+Z$/, "Z");
  const today = date.toDateString() === new Date().toDateString();
  const text = today ? date.toLocaleTimeString() : date.toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
  return h("time", { datetime: iso, title: iso.replace("T", " ").replace("Z", " UTC") }, text);
}

// Displays when a maintenance window opens. Windows are written in the time zone of their site, and the servers
// report them in that zone, so every page uses that zone too. The tooltip has the browser's time.
export function windowTime(seconds, zone) {
  const [element, isFar] = [time(seconds), seconds - Date.now() / 1000 > 7 * 86400];
  try {
    const format = { timeZone: zone, weekday: "short", hour: "2-digit", minute: "2-digit", hourCycle: "h23", ...(isFar && { day: "numeric", month: "short" }) };
    return zone ? h("time", { datetime: element.dateTime, title: `${element.textContent} in your time zone` }, `${new Date(seconds * 1000).toLocaleString("en-GB", format)} ${zone}`) : element;
  } catch {
    return element; // the browser does not know the zone
  }
}

// The API calls a release `running` as soon as it is accepted, even if no server has started it.
export const runsNowhere = ({ sites: { running, begun, failed } }) => begun?.length === 0 && running.length + failed.length === 0;
export const releaseState = (release) => (release.state === "running" && runsNowhere(release) ? "waiting" : release.state);

// For a rollout of which only the state is known.
export const outcomeLabel = (state) => (state === "running" ? "in progress" : look(state).label);
export const outcomeBadge = (state) => badge(state, outcomeLabel(state));

// Says how far a release has got, as in `runs at 3 of 100 sites`.
export function releaseReach(release) {
  const { running, waiting, failed, begun = [] } = release.sites;
  if (runsNowhere(release)) return "runs at no site yet";
  return `runs at ${running.length} of ${count(running.length + waiting.length + failed.length, "site")}`
    + (begun.length ? `, has begun at ${listing(begun)}` : "") + (failed.length ? `, and has failed at ${listing(failed)}` : "");
}

// A release gets a new revision if another change passes it, as in "15 (began as 13)".
export const releaseNumber = (current, first) => `${current}${first && first !== current ? ` (began as ${first})` : ""}`;

// The revisions that the applications of a server run, starting with the oldest.
export const revisionsOf = ({ revision, application_revisions: later = {} }) =>
  [...new Set([revision, ...Object.values(later).sort((a, b) => a.localeCompare(b, "en", { numeric: true }))])].filter(Boolean);

// Names the applications that are ahead of the oldest revision of a server, as in "r5, shop r9".
export const revisionsByApplication = ({ revision, application_revisions: later = {} }) =>
  [revision, ...Object.entries(later).map((pair) => pair.join(" "))].join(", ");

export function count(number, word) {
  return `${number.toLocaleString("en")} ${word}${number === 1 ? "" : "s"}`;
}

// Joins names, and counts those beyond the first few.
export function listing(names, total = names.length, most = 5) {
  const named = names.slice(0, most);
  return named.join(", ") + (total > named.length ? ` and ${(total - named.length).toLocaleString("en")} more` : "");
}

export const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

// Displays a map of labels as chips, and counts those beyond the first few. Labels that carry Tiercast's own settings are left out.
export function labelChips(labels, most = Infinity) {
  const all = Object.entries(labels).filter(([key]) => !key.startsWith("tiercast.")).map(([key, value]) => `${key}=${value}`);
  return [all.slice(0, most).map((text) => [h("span", { class: "label", title: text }, text), " "]), all.length > most && `+${all.length - most}`];
}

// Joins words into a command for a POSIX shell, with quotes where they are needed.
export function shellCommand(words) {
  return words.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");
}

export function size(bytes) {
  const power = Math.min(3, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return power ? `${(bytes / 1024 ** power).toFixed(1)} ${["KiB", "MiB", "GiB"][power - 1]}` : count(bytes, "byte");
}
