// Shows which servers and programs have the current settings of a folder. The programs that need attention come first.

import { get, send } from "./api.js";
import { banner, card, facts, tried, trouble } from "./components.js";
import { asked } from "./confirm.js";
import { h, refresh } from "./dom.js";
import { KV, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { compareNames, table } from "./table.js";
import { age, badge, count, listing } from "./words.js";

const ASK_SERVERS_MS = 30_000; // each listing of a published folder sends a request to every server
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
const total = (listed, states) => states.reduce((sum, state) => sum + (listed[state] ?? 0), 0);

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
function candidateSites({ stages, stage, is_delivered: isDelivered }, offline = []) {
  const sitesOf = (some) => some.flatMap(({ sites = [] }) => sites);
  const [all, { true: unknown = [], false: reached = [] }] = [sitesOf(stages), Object.groupBy(sitesOf(stages.slice(0, isDelivered ? stage : stage - 1)), (site) => offline.includes(site))];
  return all.length > 0 && [`${reached.length} of ${all.length} have the candidate`, note(listing(reached)), note(unknown.length > 0 && `Unknown at ${listing(unknown)} (offline)`, "warn")];
}

function programs(listed, isStaged) {
  const [counted, refusing, others] = [["current", "waiting", "rejected", "callback_failed"], ["rejected", "callback_failed"], ["failed", "down", "silent", "unknown"]].map((states) => total(listed, states));
  return [counted ? h(refusing ? "strong" : "span", { class: refusing > 0 && "bad" }, `${listed.current} of ${counted} use ${isStaged ? "the values of their site" : "the current revision"}`) : "None is reporting",
    note(others > 0 && `Not counted: ${count(others, "program")} without a current report`, "warn"),
    note(listed.invalid_site > 0 && `Not counted: ${count(listed.invalid_site, "program")} whose site has invalid values`, "warn"),
    unknownServers(listed),
    note(listed.collecting_s > 0 && "Incomplete: after a restart, reports are still being collected.", "warn"), note(listed.overflow && "Incomplete: there are too many programs to keep all reports.", "warn")];
}

function stagedChange({ prefix, id, author, state, stage, stages, waits_for: waitsFor, cause, reason, notes = [] }, abort) {
  const [subject, place] = [`The staged change by ${author}`, `in stage ${stage} of ${stages.length}`];
  if (state === "running") return banner("busy", `${subject} is ${place}`, [waitsFor && `It waits for ${visible(waitsFor)}.`],
    abort && h("button", { class: "danger", "data-change": id, onclick: () => abort(prefix, id) }, "Abort"));
  const ending = { went_back: "went back", stuck: "could not go back", rejected: "was written, but has failed" }[state] ?? `was ${state}`;
  return banner("bad", `${subject} ${ending} ${place}`, [visible(cause + (reason && `: ${reason}`)), ...notes.map(visible)]);
}

function details({ state, rejected, reason, postponed, callback_error: error, has_old_secrets: hasOldSecrets }) {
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

// `load` never fails. Without a schema, the card appears only if the folder itself has programs.
export function readersCard(prefix, isWritable, alert, reload) {
  const element = h("div", {});
  let [showsCurrent, settled] = [false, null];
  const abort = tried(alert, async (folder, id) => {
    if (!await asked(["This aborts the staged change of ", h("code", {}, visible(shortName(folder))), ". The sites that have it return to the earlier values."], "Abort")) return;
    const { change } = await send("POST", `${KV}/abort`, { prefix: folder, id });
    if (change?.id !== id || change.state === "passed") throw { detail: "The change had already ended, so nothing was aborted", hint: "Check the folder's current values." };
  }, reload);

  function programTables(listed) {
    const { true: current = [], false: others = [] } = Object.groupBy(listed.readers, ({ state }) => state === "current");
    const omitted = total(listed, Object.keys(STATES)) - listed.readers.length;
    return [programTable("Programs that need attention", others, prefix),
      current.length > 0 && h("details", { open: showsCurrent, ontoggle: ({ target }) => { showsCurrent = target.open; } },
        h("summary", {}, `${count(current.length, "program")} with the current settings`), programTable("Programs with the current settings", current, prefix)),
      omitted > 0 && h("p", { class: "quiet" }, `The list omits ${count(omitted, "program")}.`)];
  }
  async function draw(schema, version) {
    const [listed, delivery] = await Promise.all([get(`${KV}/readers`, { prefix }),
      schema?.published && get(`${KV}/delivery`, { key: prefix }).catch((problem) => { if (problem.code !== "usage") throw problem; })]);
    const staged = listed.staged ?? [];
    const running = staged.find((one) => one.state === "running" && prefix.startsWith(one.prefix));
    const isAwaited = listed.waiting || listed.collecting_s || listed.waiting_servers?.length || delivery?.waiting?.length;
    settled = listed.servers && !isAwaited ? { version, until: Date.now() + ASK_SERVERS_MS / (staged.some(({ state }) => state === "running") ? 3 : 1) } : null;
    const published = { "": "No", partly: h("span", { class: "warn" }, "Only partly, so local programs cannot read it"), wholly: "Yes" }[schema?.published];
    return (schema || listed.readers.some((one) => one.prefix === prefix)) && card("Delivery", h("div", { class: "delivery" },
      staged.map((one) => stagedChange(one, isWritable && abort)),
      facts([["Sites", running && candidateSites(running, listed.offline_sites)], ["Programs", programs(listed, running)], ["Servers", !running && delivery && servers(delivery)], ["Published", published]]), programTables(listed)));
  }
  // `version` changes with the folder's keys.
  async function load(schema, version) {
    if (settled?.version === version && Date.now() < settled.until) return;
    refresh(element, /^\/kv\/.*\/$/s.test(prefix) && await draw(schema, version).catch((problem) => problem.code !== "not_found" && trouble(problem)));
  }
  return { element, load };
}
