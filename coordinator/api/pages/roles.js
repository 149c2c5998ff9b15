// The Roles page: a summary for each template with the revisions that run, above a sortable table of all roles.

import { bar, card, empty, filters, heading, link, loading, select, textInput, trouble } from "./components.js";
import { h, keepInAddress, poll, refresh, show } from "./dom.js";
import { groupCard } from "./groups.js";
import { live } from "./live.js";
import { loadRoles } from "./role_rows.js";
import { selectionOf } from "./selection.js";
import { revisionNumber } from "./servers.js";
import { compareNames, sortableTable } from "./table.js";
import { badge, count, look, severity, worst } from "./words.js";

const RELOAD_MS = 5000; // no event announces a job's result, a switchover or a download

const groupOf = (role) => role.template || `type ${role.type}`;
const isActive = ({ role, server, group }) => group.active === role && group.active_server === server;
const partInGroup = (role) => role.group?.active && role.group.state !== "no_active" && h("small", { class: "values" }, `${isActive(role) ? "Active in" : "Standby of"} ${role.group.group}`);
const tally = (roles, key) => [...Map.groupBy(roles, key)].map(([value, members]) => [value, members.length]);

// A table of the roles that match `selector`, which reloads after events. `narrow` receives all of those roles and
// returns the ones to display.
export function roleList(selector, who, narrow = (roles) => roles) {
  const selection = selectionOf("role", who, () => displayed.map(({ role }) => role));
  const list = sortableTable("Roles", [
    ["Role", (role) => [selection?.box(role.role), link("role", role.role), partInGroup(role)], ({ role }) => role],
    ["State", ({ state, online }) => [badge(state), online === false && look(state).label !== "offline" && [" ", badge("offline")]], ({ state }) => severity(state)],
    ["Template", groupOf, groupOf],
    ["Server", ({ server }) => link("server", server), ({ server }) => server],
    !selector.site && ["Site", ({ site }) => link("site", site), ({ site }) => site],
    ["Revision", ({ revision }) => revision, ({ revision = "" }) => revisionNumber(revision)],
    ["Artifacts", ({ artifacts = [] }) => artifacts.join(", "), ({ artifacts = [] }) => String(artifacts)],
    ["Reason", ({ reason }) => reason, ({ reason }) => reason],
  ].filter(Boolean), { sortedBy: "State", ifEmpty: empty("No role matches"), drawn: selection?.sync });
  const alert = h("div", {}, loading());
  const groups = groupCard(who, () => load());
  let [roles, displayed, outdated, latest, loadedAt] = [[], [], false, 0, 0];

  const draw = () => {
    displayed = narrow(roles);
    list.draw(displayed);
    groups.draw(displayed);
  };
  const load = async () => {
    const request = (latest += 1);
    const [loaded, failure] = await loadRoles(selector).then((rows) => [rows, null], (problem) => [[], problem]);
    loadedAt = Date.now();
    if (request !== latest) return;
    outdated ||= Boolean(failure);
    refresh(alert, failure && trouble(failure));
    if (!failure || failure.code === "not_found") roles = loaded;
    draw();
  };
  const unlisten = live.listen((event) => { outdated ||= Boolean(event) || !live.hasEvents; });
  const stopPolling = poll(() => {
    if (!outdated && Date.now() - loadedAt < RELOAD_MS + 5 * roles.length) return null;
    outdated = false;
    return load();
  }, () => 2000 + roles.length / 2 + live.pause());
  load();
  return { element: [alert, selection?.toolbar, list.element], above: [groups.element, selection?.progress], draw, load, stop: () => { selection?.stop(); unlisten(); stopPolling(); } };
}

function templateTable(choose) {
  const states = (members) => tally(members, (role) => role.state).sort(([a], [b]) => severity(b) - severity(a));
  const ready = (members) => members.filter((role) => role.state === "ready").length;
  const revisions = (members) => tally(members, (role) => role.artifacts?.join(" + ") || role.revision || "unknown").sort(([a], [b]) => compareNames(b, a));
  const stateOf = (members) => worst(members.map((role) => role.state));
  return sortableTable("Templates", [
    ["Template", ([name]) => h("button", { class: "plain", "aria-label": `List the roles of ${name}`, onclick: () => choose(name) }, name), ([name]) => name],
    ["State", ([, members]) => badge(stateOf(members)), ([, members]) => severity(stateOf(members))],
    ["Ready", ([, members]) => `${ready(members)} of ${members.length}`, ([, members]) => ready(members) / members.length],
    ["Health", ([, members]) => bar(states(members).map(([state, number]) => `${number} ${state}`).join(", "), states(members).map(([state, number]) => [look(state).tone, number])), ([, members]) => members.length - ready(members)],
    ["Running versions", ([, members]) => revisions(members).map(([revision, number]) => `${revision} (${number})`).join(", "), ([, members]) => revisions(members).length],
  ], { sortedBy: "State", ifEmpty: empty("No role matches") });
}

export function roles(main, { query, who }) {
  const text = textInput({ type: "search", value: query.get("text") ?? "", placeholder: "Role, site or reason" });
  const label = textInput({ type: "search", value: query.get("label") ?? "", placeholder: "key=value" });
  const state = select([["", "Any"], ["trouble", "Not ready"], ["ready", "Ready"]], query.get("state"));
  const total = h("p", { role: "status", class: "quiet" });
  const chosen = h("span", {});
  const selector = { label: label.value };
  let template = query.get("template") ?? "";

  const filter = () => {
    keepInAddress({ text: text.value, label: label.value, state: state.value, template });
    list.draw();
  };
  const choose = (name) => {
    template = name;
    filter();
    chosen.scrollIntoView({ block: "center" });
  };
  const templates = templateTable(choose);
  const list = roleList(selector, who, (all) => {
    const wanted = text.value.trim().toLowerCase();
    const matching = all.filter((role) => (!state.value || (role.state === "ready") === (state.value === "ready"))
      && (!wanted || [role.role, groupOf(role), role.server, role.site, role.reason].some((word) => word.toLowerCase().includes(wanted))));
    show(total, matching.length < all.length && `${matching.length.toLocaleString("en")} of `, count(all.length, "role"));
    refresh(chosen, template && [`of ${template} `, h("button", { class: "plain", onclick: () => choose("") }, "Show all templates")]);
    templates.draw([...Map.groupBy(matching, groupOf)]);
    return matching.filter((role) => !template || groupOf(role) === template);
  });
  for (const input of [text, state]) input.addEventListener("input", filter);
  label.addEventListener("change", () => { selector.label = label.value.trim(); filter(); list.load(); });
  show(main, heading("Roles"), filters([["Search", text], ["Label", label], ["State", state]], total), card("By template", templates.element), list.above, card(["Roles", chosen], list.element));
  return list.stop;
}
