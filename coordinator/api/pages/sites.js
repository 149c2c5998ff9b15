// The Sites page, which has a tile for each site, and the page of one site.

import { CFG, get } from "./api.js";
import { siteTrials } from "./change_notices.js";
import { banner, card, empty, facts, filters, heading, linkButton, textInput, trouble } from "./components.js";
import { changeDetector, h, keepInAddress, perFrame, refresh, show } from "./dom.js";
import { eventList } from "./events.js";
import { failureBanner } from "./failures.js";
import { bySite, stateOf, watchFleet } from "./fleet.js";
import { maintenanceForm } from "./holds.js";
import { live } from "./live.js";
import { roleList } from "./roles.js";
import { selectionOf } from "./selection.js";
import { hasState, serverTable, stateFilter } from "./servers.js";
import { siteSettings } from "./site_settings.js";
import { compareNames } from "./table.js";
import { badge, count, isReady, labelChips, lasting, listing, look, revisionsOf, severity, windowTime, worst } from "./words.js";

const TILE_LABELS = 3; // the page of a site lists all labels
const DRAW_MS = 500; // how long changes of state are collected before a large grid is redrawn

function summary(name, servers) {
  const offlineSince = servers.some((server) => server.linked) ? null : Math.max(...servers.map((server) => server.since ?? 0));
  const hasReported = servers.some((server) => server.revision);
  return {
    name,
    state: worst(servers.map(stateOf)),
    ready: `${servers.filter(isReady).length}/${servers.length}`,
    revisions: listing([...new Set(servers.flatMap(revisionsOf))].sort(compareNames), undefined, 2),
    oldSettings: [...new Set(servers.flatMap((server) => server.old_settings))],
    contact: offlineSince === null ? "Connected" : hasReported ? ["Offline for ", lasting(offlineSince)] : "Not installed",
  };
}

const windowState = ({ is_open: isOpen, opens, timezone }) => (isOpen ? "open now" : ["closed until ", windowTime(opens, timezone)]);
const windowFact = (window) => window && [window.periods, window.is_open && ` ${window.timezone}`, ", ", windowState(window)];

function tile({ name, state, ready, revisions, contact, oldSettings }, labels, { releases = [], window: usual, pending_window: pending, owes = "" } = {}, selection) {
  const window = pending ?? usual;
  const { shape, tone, label } = look(state);
  return h("li", {}, selection?.box(name), h("a", { class: `tile ${tone}`, href: `#/site/${encodeURIComponent(name)}` },
    h("strong", {}, name), h("span", { "aria-hidden": "true" }, `${shape} `), `${label} · ${ready}`, h("small", {}, revisions && `${revisions} · `, contact),
    releases.length > 0 && h("small", { class: "values" }, listing(releases, releases.length, 2)),
    window && h("small", {}, "Window ", windowState(window)), owes && h("small", { title: owes }, "Restart pending"),
    oldSettings.length > 0 && h("small", { class: "warn", title: oldSettings.join("\n") }, "Old settings"),
    labels && h("small", { class: "labels" }, labelChips(labels, TILE_LABELS))));
}

export function sites(main, { query, who }) {
  const text = textInput({ type: "search", value: query.get("text") ?? "", placeholder: "Site name" });
  const label = textInput({ type: "search", value: query.get("label") ?? "", placeholder: "key=value" });
  const state = stateFilter(query.get("state"));
  const total = h("p", { role: "status", class: "quiet" }, "Loading…");
  const [grid, states] = [h("div", {}), h("div", { class: "buttons" })];
  const selection = selectionOf("site", who, () => matching.map((entry) => entry.name));
  let [fleet, timer, matching] = [null, 0, []];

  const draw = perFrame(() => {
    const all = [...bySite(fleet.servers())].map(([name, servers]) => summary(name, servers));
    matching = all.filter((entry) => hasState(entry.state, state.value) && entry.name.toLowerCase().includes(text.value.trim().toLowerCase()))
      .sort((a, b) => severity(a.state) - severity(b.state) || !a.oldSettings.length - !b.oldSettings.length || compareNames(a.name, b.name));
    if (fleet.loaded) show(total, matching.length < all.length && `${matching.length.toLocaleString("en")} of `, count(all.length, "site"));
    refresh(states, [...Map.groupBy(matching, (entry) => entry.state)].map(([name, members]) => badge(name, `${members.length.toLocaleString("en")} ${look(name).label}`)));
    refresh(grid, fleet.problem && trouble(fleet.problem),
      matching.length ? h("ul", { class: "tiles" }, matching.map((entry) => tile(entry, fleet.siteLabels.get(entry.name), fleet.siteDetails.get(entry.name), selection))) : fleet.loaded && !fleet.problem && card("", empty("No site matches these filters")));
    selection?.sync();
  });
  const watch = () => {
    fleet?.stop();
    fleet = watchFleet({ label: label.value.trim() }, (server) => (server ? (timer ||= setTimeout(() => { timer = 0; draw(); }, DRAW_MS)) : draw()));
  };
  const filter = () => {
    keepInAddress({ text: text.value, label: label.value, state: state.value });
    draw();
  };
  for (const input of [text, state]) input.addEventListener("input", filter);
  label.addEventListener("change", () => { watch(); filter(); });
  show(main, heading("Sites", { state: states, about: "Sites that need attention come first. Each tile shows how many servers are ready." }),
    filters([["Search", text], ["Label", label], ["State", state]], total), selection?.progress, selection?.toolbar, grid);
  watch();
  return () => { fleet.stop(); selection?.stop(); draw.cancel(); clearTimeout(timer); };
}

// The list of programs shows a rejection at once, whereas a server reports it only with its next acknowledgement.
function withRejections(server, rejecting) {
  const own = rejecting.filter((one) => one.server === server.server);
  if (!own.length || server.old_settings.length > 0) return server;
  const causes = [...new Set(own.map(({ role, program }) => `${role || program} has rejected its current settings`))];
  return { ...server, old_settings: causes };
}

// A site whose servers have converged still needs attention if its programs run with old settings.
const siteBadge = ({ state, oldSettings }) => (state === "converged" && oldSettings.length > 0 ? badge("outdated", "old settings") : badge(state));

export function site(main, { about: [name = ""], who }) {
  const [top, history] = [h("div", {}), h("div", {})];
  const list = serverTable(empty("This site has no servers", "Check the name, or add servers to the site in the document."), { withSite: false });
  let [past, rejecting] = [[], []];
  const hasRejected = ({ role, server, state }) => state === "ready" && rejecting.some((one) => one.role === role && one.server === server);
  const roles = roleList({ site: name }, who, (all) => all.map((role) => (hasRejected(role) ? { ...role, state: "outdated", reason: role.reason || "Has rejected its current settings" } : role)));
  const hasChanged = changeDetector();
  const settings = siteSettings(name, who, (programs) => {
    rejecting = programs;
    if (!hasChanged(programs.map(({ server, role, program }) => [server, role, program]))) return;
    fleet.reloadSoon();
    roles.draw();
    draw();
  });

  const draw = perFrame(() => {
    const servers = fleet.servers().map((server) => withRejections(server, rejecting));
    const [about, labels] = [servers.length > 0 && summary(name, servers), fleet.siteLabels.get(name)];
    const { releases = [], window, pending_window: pending, owes = "" } = fleet.siteDetails.get(name) ?? {};
    refresh(top, heading(name, { trail: [["Sites", "#/sites"]], state: about && siteBadge(about), actions: linkButton("Show on the map", `#/servers?site=${encodeURIComponent(name)}`) }),
      fleet.problem && trouble(fleet.problem), failureBanner(servers), about && about.oldSettings.length > 0 && banner("warn", "This site has old settings", about.oldSettings),
      about && card("", facts([["Ready servers", about.ready], ["Revision", about.revisions], ["Active revision", live.state && `r${live.state.version[1]}`], ["Release", releases.join(", ")], ["Contact", about.contact],
        ["Maintenance window", windowFact(window)], ["Pending restart", owes], ["Window of the pending restart", pending?.periods !== window?.periods && windowFact(pending)], ["Labels", labels && labelChips(labels)]])));
    if (fleet.loaded) list.draw(servers);
    refresh(history, who.central && card("Recent events", eventList(past, (event) => event.site === name)));
  });
  const fleet = watchFleet({ site: name }, draw);
  if (who.central) get(`${CFG}/past-events`, { site: name, limit: 20 }).then(({ events }) => { past = events; draw(); }, () => null);
  const trials = siteTrials(name, who);
  show(main, top, trials.element, card("Servers", list.element), roles.above, card("Roles", roles.element), settings.element, history, maintenanceForm(who, "site", name));
  draw();
  return () => { fleet.stop(); roles.stop(); settings.stop(); trials.stop(); draw.cancel(); };
}
