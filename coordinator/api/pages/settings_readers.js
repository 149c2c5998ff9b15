// Shows which servers and programs have the current settings of a folder. The programs that need attention come first.

import { card, facts, tried, trouble } from "./components.js";
import { h, refresh } from "./dom.js";
import { pauseMs } from "./folder_state.js";
import { shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { invalidSites } from "./settings_sites.js";
import { abortButton, abortChange, changePicture, isOpen, isWatched, reachedSites, sitesOf, subjectOf } from "./staged_change.js";
import { compareNames, table } from "./table.js";
import { age, badge, count, listing } from "./words.js";

const CURRENT_MS = 2000; // if the programs are listed less often, the card says so
const ROWS = 5; // more programs are combined into one row for each reason
// The look of a badge, its text and its meaning, in the order of the coordinator's list.
const STATES = {
  rejected: ["rejected", "rejected", "Has rejected the current settings"],
  callback_failed: ["failed", "callback failed", "Has the current settings, but its callback has raised an exception"],
  waiting: ["waiting", "waiting", "Has not answered the last change yet"],
  failed: ["degraded", "failed to start", "Its last start has failed with earlier settings, or it has been replaced"],
  base: ["degraded", "reads the base", "Reads the coordinator, which lacks the values of its site"],
  invalid_site: ["degraded", "invalid site", "Cannot get the current settings, which are invalid at its site"],
  down: ["degraded", "not running", "The role's program is not ready, and does not report"],
  silent: ["silent", "silent", "Has stopped reporting"],
  unknown: ["unknown", "unknown", "May read the folder, but does not report"],
  current: ["converged", "current", "Uses the current settings"],
};
const note = (text, tone = "") => text && h("small", { class: `values ${tone}` }, text);
export const total = (listed, states) => states.reduce((sum, state) => sum + (listed[state] ?? 0), 0);

function stateBadge(state) {
  const [appearance, text, title] = STATES[state] ?? [state, state, ""];
  return Object.assign(badge(appearance, text), { title });
}

function servers({ confirmed, waiting, offline }) {
  return [`${confirmed} of ${confirmed + waiting.length + offline.length} have stored the current revision`,
    note(waiting.length > 0 && `Waiting: ${listing(waiting)}`), note(offline.length > 0 && `Offline: ${listing(offline)}`)];
}

export function unknownServers(listed) {
  const unknown = (names = [], cause) => note(names.length > 0 && `Unknown on ${listing(names)} (${cause})`, "warn");
  return [unknown(listed.waiting_servers, "no response"), unknown(listed.offline_servers, "offline")];
}

// Counts the sites whose values a running change alters. An offline site may not have received the change.
function candidateSites(change, offline = []) {
  const [all, { true: unknown = [], false: reached = [] }] = [sitesOf(change.stages), Object.groupBy(reachedSites(change), (site) => offline.includes(site))];
  return all.length > 0 && [`${reached.length} of ${all.length} have the new values`, note(listing(reached)), note(unknown.length > 0 && `Unknown at ${listing(unknown)} (offline)`, "warn")];
}

function programs(listed, isStaged) {
  const [counted, refusing, others] = [["current", "waiting", "rejected", "callback_failed"], ["rejected", "callback_failed"], ["failed", "down", "silent", "unknown"]].map((states) => total(listed, states));
  return [counted ? h(refusing ? "strong" : "span", { class: refusing > 0 && "bad" }, `${listed.current} of ${counted} use ${isStaged ? "the values of their site" : "the current revision"}`) : "None is reporting",
    note(others > 0 && `Not counted: ${count(others, "program")} without a current report`, "warn"),
    note(listed.invalid_site > 0 && `Not counted: ${count(listed.invalid_site, "program")} whose site has invalid values`, "warn"),
    unknownServers(listed), note(pauseMs(listed) > CURRENT_MS && `Checked every ${age(pauseMs(listed) / 1000)}, and more often after a change`),
    note(listed.collecting_s > 0 && "Incomplete: after a restart, reports are still being collected.", "warn"), note(listed.overflow && "Incomplete: there are too many programs to keep all reports.", "warn")];
}

// The pilots of a change that went back, which are still offline.
function strandedSites(change, listed) {
  const isWithdrawn = ["went_back", "aborted", "superseded"].includes(change?.state);
  return isWithdrawn ? reachedSites(change).filter((site) => listed?.offline_sites?.includes(site)) : [];
}

export function details({ state, rejected, reason, postponed, callback_error: error, has_old_secrets: hasOldSecrets }) {
  if (state === "callback_failed") return `${error.includes(" ") ? "" : "on_change raised "}${visible(error)}`;
  if (state === "waiting" && reason && !rejected) return `Has failed with these values, and is trying them again: ${visible(reason)}`;
  if (postponed) return `Postponed: ${visible(postponed)}`;
  if (hasOldSecrets) return "Still has the old secrets";
  return rejected > 0 ? `Rejected revision ${rejected}${reason && `: ${visible(reason)}`}` : "";
}

function programRow(group, folder) {
  const [{ program, role, pid, prefix, state, revision, age_s: seconds }] = group;
  const [hosts, sites] = ["host", "site"].map((field) => [...new Set(group.map((one) => visible(one[field] ?? "")))].filter(Boolean).sort(compareNames));
  const which = group.length > 1 ? ` (${count(group.length, "program")})` : pid ? ` (pid ${pid})` : "";
  return [[h("strong", {}, listing(hosts) || "Unknown host"), note(sites.length > 0 && `Site ${listing(sites)}`)],
    [visible(program || role) + which, note(role && `Role ${visible(role)}`), note(prefix !== folder && `Reads ${visible(shortName(prefix))}`)],
    stateBadge(state), revision ? String(revision) : "None", [details(group[0]), note(state === "silent" && group.length === 1 && `Last report ${age(seconds)} ago`)]];
}

export function programTable(caption, readers, folder) {
  const identity = (one, index) => (readers.length > ROWS ? JSON.stringify([one.prefix, one.program, one.role, one.state, one.revision, details(one)]) : index);
  return table(caption, ["Host", "Program", "State", "Store revision", "Details"], [...Map.groupBy(readers, identity).values()].map((group) => programRow(group, folder)), null);
}

// Without a schema, the card appears only if the folder itself has programs. `writes` shows the user's own changes.
export function readersCard(prefix, mayAbort, alert, writes, reload) {
  const element = h("div", {});
  let [showsCurrent, watched] = [false, ""];
  const abort = tried(alert, abortChange, reload);

  function programTables(listed) {
    const { true: current = [], false: others = [] } = Object.groupBy(listed.readers, ({ state }) => state === "current");
    const omitted = total(listed, Object.keys(STATES)) - listed.readers.length;
    return [programTable("Programs that need attention", others, prefix),
      current.length > 0 && h("details", { open: showsCurrent, ontoggle: ({ target }) => { showsCurrent = target.open; } },
        h("summary", {}, `${count(current.length, "program")} with the current settings`), programTable("Programs with the current settings", current, prefix)),
      omitted > 0 && h("p", { class: "quiet" }, `The list omits ${count(omitted, "program")}.`)];
  }
  // The end of a change stays on the page if the user has seen the change run, or if it still needs attention.
  function changes({ change, use }) {
    if (isOpen(change) || isWatched(change)) watched = change.id;
    const isShown = change && (change.id === watched || change.has_problem || strandedSites(change, use?.listed).length > 0);
    const below = (use?.listed.staged ?? []).filter((one) => one.prefix !== change?.prefix);
    return [isShown && change, ...below].filter((one) => one && !writes.shows(one.id)).map((one) =>
      changePicture(one.prefix === prefix ? subjectOf(one) : `The change of ${visible(shortName(one.prefix))} by ${one.author}`, one, mayAbort(one.prefix) && abortButton(one, abort)));
  }
  function draw(state) {
    const { schema, change, use, problems } = state;
    const { listed, delivery } = use ?? {};
    const running = isOpen(change) && prefix.startsWith(change.prefix) && change;
    const published = { "": "No", partly: h("span", { class: "warn" }, "Only partly, so local programs cannot read it"), wholly: "Yes" }[schema?.published];
    const failure = [problems.use, problems.change].find((one) => one && !["not_found", "not_allowed"].includes(one.code));
    refresh(element, failure && trouble(failure), listed && (schema || change?.prefix === prefix || listed.readers.some((one) => one.prefix === prefix)) && card("Delivery", h("div", { class: "delivery" },
      changes(state), !state.sites && Object.values(listed.invalid_sites ?? {}).flat().map(invalidSites),
      facts([["Sites", running && candidateSites(running, listed.offline_sites)], ["Programs", programs(listed, running)], ["Servers", !running && delivery && servers(delivery)], ["Published", published]]), programTables(listed))));
  }
  return { element, draw };
}
