// The Roles page: a summary for each template with the revisions that run, above a sortable table of all roles.

import { CFG, pages } from "./api.js";
import { bar, card, empty, filters, heading, link, loading, select, textInput, trouble } from "./components.js";
import { h, keepInAddress, poll, refresh, show } from "./dom.js";
import { live } from "./live.js";
import { revisionNumber } from "./servers.js";
import { compareNames, sortableTable } from "./table.js";
import { badge, count, look, severity, worst } from "./words.js";

const groupOf = (role) => role.template || `type ${role.type}`;
// Like a server, a role that has reported no problem counts as offline while its server is disconnected.
const withContact = (role) => (role.online === false && ["pending", "ready"].includes(role.state) ? { ...role, state: "offline" } : role);
const tally = (roles, key) => [...Map.groupBy(roles, key)].map(([value, members]) => [value, members.length]);

// A table of the roles that match `selector`, which reloads after events. `narrow` receives all of those roles and
// returns the ones to display.
export function roleList(selector, narrow = (roles) => roles) {
  const list = sortableTable("Roles", [
    ["Role", ({ role }) => link("role", role), ({ role }) => role],
    ["State", ({ state, online }) => [badge(state), online === false && state !== "offline" && [" ", badge("offline")]], ({ state }) => severity(state)],
    ["Template", groupOf, groupOf],
    ["Server", ({ server }) => link("server", server), ({ server }) => server],
    !selector.site && ["Site", ({ site }) => link("site", site), ({ site }) => site],
    ["Revision", ({ revision }) => revision, ({ revision = "" }) => revisionNumber(revision)],
    ["Artifacts", ({ artifacts = [] }) => artifacts.join(", "), ({ artifacts = [] }) => String(artifacts)],
    ["Reason", ({ reason }) => reason, ({ reason }) => reason],
  ].filter(Boolean), { sortedBy: "State", ifEmpty: empty("No role matches") });
  const alert = h("div", {}, loading());
  let [roles, outdated, latest] = [[], false, 0];

  const draw = () => list.draw(narrow(roles));
  const load = async () => {
    const [request, loaded] = [(latest += 1), []];
    const failure = await pages(`${CFG}/roles`, selector, "roles", (page) => loaded.push(...page.map(withContact))).catch((problem) => problem);
    if (request !== latest) return;
    outdated ||= Boolean(failure);
    refresh(alert, failure && trouble(failure));
    if (!failure || failure.code === "not_found") roles = loaded;
    draw();
  };
  const unlisten = live.listen((event) => { outdated ||= Boolean(event) || !live.hasEvents; });
  const stopPolling = poll(() => {
    if (!outdated) return null;
    outdated = false;
    return load();
  }, () => 2000 + roles.length / 2 + live.pause());
  load();
  return { element: [alert, list.element], draw, load, stop: () => { unlisten(); stopPolling(); } };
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

export function roles(main, { query }) {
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
  const list = roleList(selector, (all) => {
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
  show(main, heading("Roles"), filters([["Search", text], ["Label", label], ["State", state]], total), card("By template", templates.element), card(["Roles", chosen], list.element));
  return list.stop;
}
