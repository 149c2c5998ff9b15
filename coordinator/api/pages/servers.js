// The Servers page: a map of all servers above a sortable table or a tree, filtered by text, state and label.

import { CFG, get } from "./api.js";
import { card, empty, filters, heading, link, select, textInput, trouble } from "./components.js";
import { h, keepInAddress, perFrame, refresh, show } from "./dom.js";
import { stateOf, watchFleet } from "./fleet.js";
import { fleetMap } from "./map.js";
import { selectionOf } from "./selection.js";
import { sortableTable } from "./table.js";
import { OFFLINE, SERVER_STATES } from "./tables.js";
import { tree } from "./tree.js";
import { badge, count, lasting, look, revisionsByApplication, severity } from "./words.js";

const SORT_MS = 500; // how long changes of state are collected before the table is sorted again

export const stateFilter = (chosen) => select([["", "Any"], ["trouble", "Not converged"], ...SERVER_STATES.filter((state) => !OFFLINE.includes(state) && state !== "held").map((state) => [state, look(state).label])], chosen);
export const hasState = (state, wanted) => (wanted === "trouble" ? state !== "converged" : !wanted || state === wanted || look(state).label === wanted);
export const revisionNumber = (text) => Number(text.match(/\d+$/)?.[0] ?? 0);

export function serverTable(ifEmpty, { withSite = true, selection = null } = {}) {
  return sortableTable("Servers", [
    ["Server", ({ server, id }) => (server ? [selection?.box(server), link("server", server)] : id), ({ server }) => server],
    ["State", (server) => badge(stateOf(server)), (server) => severity(stateOf(server))],
    ["Health", ({ health, presence }) => health && (presence === "offline" ? `was ${health}` : health), ({ health }) => health ?? ""],
    ["Progress", ({ progress, presence, old_settings: causes }) => (progress !== "current" ? progress : causes.length > 0 ? h("span", { class: "warn" }, "old settings") : presence === "offline" ? "was current" : progress), ({ progress }) => progress ?? ""],
    withSite && ["Site", ({ site }) => site && link("site", site), ({ site }) => site],
    ["Revision", revisionsByApplication, ({ revision }) => revisionNumber(revision)],
    ["Roles", ({ roles }) => String(roles.length), ({ roles }) => roles.length],
    ["Duration", (server) => server.since && stateOf(server) !== "converged" && lasting(server.since), ({ since }) => -(since ?? Date.now())],
    ["Reason", ({ reason }) => reason, ({ reason }) => reason],
  ].filter(Boolean), { sortedBy: "State", ifEmpty, drawn: selection?.sync });
}

export function servers(main, { query, who }) {
  const selection = selectionOf("server", who, () => matching.filter((server) => server.site).map(({ server }) => server));
  const site = query.get("site") ?? "";
  const text = textInput({ type: "search", value: query.get("text") ?? "", placeholder: "Name, role or reason" });
  const label = textInput({ type: "search", value: query.get("label") ?? "", placeholder: "key=value" });
  const state = stateFilter(query.get("state"));
  const view = select([["", "Table"], ["tree", "Tree"]], query.get("view"));
  const summary = h("p", { role: "status", class: "quiet" }, "Loading…");
  const [alert, list] = [h("div", {}), h("div", {})];
  const open = (address) => { location.hash = `#/${address}`; };
  const map = fleetMap((name) => open(`server/${encodeURIComponent(name)}`));
  const views = {
    "": serverTable(empty("No server matches these filters"), { selection }),
    tree: tree(open, async (server) => (await get(`${CFG}/nodes`, { server })).nodes),
  };
  const updated = new Set(); // servers of which only the state has changed
  let [fleet, matching, everything, sorting] = [null, [], false, 0];

  const draw = perFrame(() => {
    if (everything || state.value || text.value) drawEverything();
    else {
      map.again(updated);
      if (view.value) views.tree.again();
      else sorting ||= setTimeout(() => { sorting = 0; views[""].draw(matching); }, SORT_MS);
    }
    everything = false;
    updated.clear();
  });
  function drawEverything() {
    const [all, wanted] = [fleet.servers(), text.value.trim().toLowerCase()];
    matching = all.filter((server) => hasState(stateOf(server), state.value)
      && (!wanted || [server.server, server.site, server.reason, ...server.roles].some((word) => word.toLowerCase().includes(wanted))));
    show(summary, matching.length < all.length && `${matching.length.toLocaleString("en")} of `, count(all.length, "server"), site && [` at ${site} · `, h("a", { href: "#/servers" }, "Show all sites")]);
    refresh(alert, fleet.problem && trouble(fleet.problem));
    if (list.firstChild !== views[view.value].element) show(list, views[view.value].element);
    map.draw(matching);
    selection?.sync();
    views[view.value].draw(matching);
  }
  const changed = (server) => {
    if (server) updated.add(server);
    else everything = true;
    draw();
  };
  const watch = () => {
    fleet?.stop();
    fleet = watchFleet({ site, label: label.value.trim() }, changed);
  };
  const filter = () => {
    keepInAddress({ site, text: text.value, state: state.value, label: label.value, view: view.value });
    changed(null);
  };
  for (const input of [text, state, view]) input.addEventListener("input", filter);
  label.addEventListener("change", () => { watch(); filter(); });
  show(main, heading("Servers"), filters([["Search", text], ["Label", label], ["State", state], ["View", view]], summary), alert, card("", map.element), selection?.progress, card("", selection?.toolbar, list));
  watch();
  return () => { fleet.stop(); selection?.stop(); draw.cancel(); clearTimeout(sorting); map.close(); };
}
