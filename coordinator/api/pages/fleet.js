// Keeps the list of servers current. Events update a server's state immediately, and its site is reloaded a little later.

import { CFG, pages } from "./api.js";
import { poll } from "./dom.js";
import { live } from "./live.js";
import { isReady, serverState } from "./words.js";

const RELOAD_MS = 10_000;
const SITES = 20; // if more sites than this have changed, all servers are reloaded in one go

// The API reports a disconnected server with the state of its last acknowledgement, or as pending.
export function stateOf(server) {
  const { sync, linked, presence } = server;
  if (presence === "not_installed" && sync === "unknown") return "not_installed";
  if (sync === "held") return isReady(server) ? "scheduled" : "degraded";
  return !linked && sync === "converged" ? "offline" : serverState(sync);
}
export const bySite = (servers) => Map.groupBy(servers.filter((server) => server.site), (server) => server.site);

// Loads the servers that match `selector` ({ site, label }). `changed(server)` reports a new state of one server, and
// `changed(null)` any other change. Each server gains `since`, the time in milliseconds when its state began.
export function watchFleet(selector, changed) {
  const servers = new Map();
  const outdated = new Set(); // sites to reload; "" stands for all
  const fleet = { loaded: false, problem: null, siteLabels: new Map(), siteDetails: new Map(), servers: () => [...servers.values()] };
  let [timer, stopped] = [0, false];

  const take = (server) => {
    const key = server.id || server.server;
    const known = servers.get(key);
    server.application_revisions ??= {}; // replaces the known ones once the applications run the same revision
    server.old_settings ??= [];
    const since = server.since_s === null ? null : Date.now() - server.since_s * 1000;
    if (!known || known.site !== server.site || String(known.roles) !== String(server.roles)) {
      servers.set(key, { ...server, since });
      changed(null);
    } else if (["sync", "linked", "revision", "reason", "health", "progress", "presence", "application_revisions", "old_settings"].some((name) => JSON.stringify(known[name]) !== JSON.stringify(server[name]))) changed(Object.assign(known, server, { since }));
    return key;
  };
  const takeBySite = (known, page, values = {}) => {
    const bySiteName = new Map(Object.entries(values));
    for (const { site } of page) {
      if (JSON.stringify(known.get(site)) === JSON.stringify(bySiteName.get(site))) continue;
      known.set(site, bySiteName.get(site));
      changed(null);
    }
  };
  const load = async (site = selector.site) => {
    const seen = new Set();
    const before = fleet.problem;
    try {
      await pages(`${CFG}/servers`, { ...selector, site }, "servers", (page, response) => {
        if (stopped) return;
        for (const server of page) seen.add(take(server));
        takeBySite(fleet.siteLabels, page, response.site_labels);
        takeBySite(fleet.siteDetails, page, response.site_details);
      });
      const gone = [...servers].filter(([key, server]) => !seen.has(key) && (!site || server.site === site));
      for (const [key] of gone) servers.delete(key);
      fleet.problem = null;
      if (fleet.loaded && !before && !gone.length) return;
    } catch (problem) {
      fleet.problem = problem;
    }
    fleet.loaded = true;
    if (!stopped) changed(null);
  };
  const schedule = () => { timer ||= !stopped && outdated.size && setTimeout(reload, 700 + live.pause()); };
  async function reload() {
    const sites = [...outdated];
    outdated.clear();
    if (sites.includes("") || sites.length > SITES) await load();
    else for (const site of sites) await load(site);
    timer = 0;
    schedule();
  }
  const unlisten = live.listen((event) => {
    if (event?.kind === "rollout") return event.data.now !== event.data.before && fleet.reloadSoon();
    if (event?.kind === "coordinator" || (!event && live.hasEvents && !fleet.problem)) return;
    const { site = "", server: name, now, reason = "" } = event?.data ?? {};
    if (site && selector.site && site !== selector.site) return;
    const server = event?.kind === "server" && servers.get(name);
    if (server && now) changed(Object.assign(server, { sync: now, reason, linked: server.linked || now === "converged", since_s: 0, since: Date.now() }));
    outdated.add(site);
    schedule();
  });
  load();
  fleet.reloadSoon = () => { // a server that moves to another revision quickly causes no event of its own
    outdated.add("");
    schedule();
  };
  const stopPolling = poll(fleet.reloadSoon, () => RELOAD_MS + 5 * servers.size); // no event announces a new reason, an unassigned server or an open window
  fleet.stop = () => { stopped = true; stopPolling(); unlisten(); clearTimeout(timer); };
  return fleet;
}
