// A tree of sites, servers, worker processes and roles. Only the visible rows have elements, and a server's worker
// processes are fetched when the server is expanded.

import { h } from "./dom.js";
import { withoutEscapes } from "./escapes.js";
import { stateOf } from "./fleet.js";
import { age, badge, isReady, look, serverState } from "./words.js";

const ROW = 28;
const SPARE = 6;

export function tree(open, nodesOf) {
  const closed = new Set();
  const opened = new Set();
  const nodes = new Map(); // by server: its worker processes, or null while they load
  const spacer = h("div", { class: "spacer", role: "presentation" });
  const element = h("div", { class: "tree", role: "tree", "aria-label": "Sites, servers, worker processes and roles", tabindex: 0 }, spacer);
  let rows = [];
  let servers = [];
  let active = 0;

  const build = () => {
    rows = [];
    const sites = [...Map.groupBy(servers, (one) => one.site || "")];
    sites.forEach(([site, members], index) => {
      const expanded = !closed.has(site);
      rows.push({ key: `site ${site}`, level: 1, place: index + 1, of: sites.length, expanded, site, members });
      if (!expanded) return;
      members.forEach((one, place) => {
        const key = one.id || one.server;
        const roles = one.roles.length ? opened.has(key) : undefined;
        rows.push({ key: `server ${key}`, level: 2, place: place + 1, of: members.length, expanded: roles, server: one });
        if (!roles) return;
        const known = nodes.get(key) ?? [];
        known.forEach((node, at) => {
          rows.push({ key: `node ${node.node}`, level: 3, place: at + 1, of: known.length, node, server: one });
          node.roles.forEach((role, last) => rows.push({ key: `role ${role}`, level: 4, place: last + 1, of: node.roles.length, role, server: one }));
        });
        if (!known.length) one.roles.forEach((role, at) => rows.push({ key: `role ${role}`, level: 3, place: at + 1, of: one.roles.length, role, server: one }));
      });
    });
    active = Math.min(active, Math.max(0, rows.length - 1));
  };

  const label = (row) => {
    if (row.role) return [h("span", { class: "name" }, row.role)];
    if (row.node) return [h("span", { class: "name" }, row.node.node), badge(serverState(row.node.state)), h("span", { class: "quiet" }, "worker process")];
    if (!row.server) {
      const bad = row.members.filter((one) => !isReady(one)).length;
      return [h("span", { class: "name", title: row.site }, row.site || "Unassigned"), h("span", { class: "quiet" }, `${row.members.length - bad} of ${row.members.length} ready`)];
    }
    const { server, reason, since_s: since, revision } = row.server;
    const sync = stateOf(row.server);
    const why = reason || (sync === "converged" ? "" : look(sync).meaning);
    return [h("span", { class: "name", title: server }, server || row.server.id), badge(sync), h("span", { class: "quiet", title: withoutEscapes(why) }, [revision, why, since ? `for ${age(since)}` : ""].filter(Boolean).join(" · "))];
  };

  const paint = () => {
    const high = `${rows.length * ROW}px`;
    if (spacer.style.height !== high) spacer.style.height = high; // as high as its rows, up to the limit of the style sheet
    const first = Math.max(0, Math.floor(element.scrollTop / ROW) - SPARE);
    const last = Math.min(rows.length, Math.ceil((element.scrollTop + element.clientHeight) / ROW) + SPARE);
    const made = rows.slice(first, last).map((row, offset) => {
      const at = first + offset;
      const item = h("div", {
        id: `row-${at}`, class: `row level${row.level}${at === active ? " current" : ""}`, role: "treeitem", "aria-level": row.level, "aria-posinset": row.place,
        "aria-setsize": row.of, "aria-expanded": row.expanded === undefined ? undefined : String(row.expanded), "aria-selected": at === active ? "true" : "false",
      }, h("span", { class: "fold", "aria-hidden": "true" }, row.expanded === undefined ? "" : row.expanded ? "▾" : "▸"), label(row));
      item.style.top = `${at * ROW}px`;
      item.addEventListener("click", (event) => { active = at; event.target.className === "fold" || !row.server ? fold(row) : open(row.role ? `role/${encodeURIComponent(row.role)}` : `server/${encodeURIComponent(row.server.server)}`); });
      return item;
    });
    spacer.replaceChildren(...made);
    element.setAttribute("aria-activedescendant", rows.length ? `row-${active}` : "");
  };

  const ask = async (key, server) => {
    if (nodes.get(key) === null) return;
    nodes.set(key, null);
    nodes.set(key, await nodesOf(server.server).catch(() => []));
    build();
    paint();
  };

  const fold = (row, want) => {
    if (row.expanded === undefined || row.expanded === want) return;
    const [set, key] = row.server ? [opened, row.server.id || row.server.server] : [closed, row.site];
    if (set.has(key)) set.delete(key);
    else set.add(key);
    if (row.server && set.has(key)) ask(key, row.server);
    build();
    paint();
  };

  const go = (to) => {
    active = Math.max(0, Math.min(rows.length - 1, to));
    const top = active * ROW;
    if (top < element.scrollTop) element.scrollTop = top;
    else if (top + ROW > element.scrollTop + element.clientHeight) element.scrollTop = top + ROW - element.clientHeight;
    paint();
  };

  element.addEventListener("scroll", () => requestAnimationFrame(paint));
  element.addEventListener("keydown", (event) => {
    const row = rows[active];
    if (!row) return;
    const page = Math.floor(element.clientHeight / ROW) - 1;
    const acts = {
      ArrowDown: () => go(active + 1), ArrowUp: () => go(active - 1), Home: () => go(0), End: () => go(rows.length - 1),
      PageDown: () => go(active + page), PageUp: () => go(active - page),
      ArrowRight: () => (row.expanded === false ? fold(row, true) : go(active + 1)),
      ArrowLeft: () => (row.expanded ? fold(row, false) : go(rows.findLastIndex((one, at) => at < active && one.level < row.level))),
      Enter: () => (row.server ? open(row.role ? `role/${encodeURIComponent(row.role)}` : `server/${encodeURIComponent(row.server.server)}`) : fold(row)), " ": () => fold(row),
    };
    if (!acts[event.key]) return;
    event.preventDefault();
    acts[event.key]();
  });
  return { element, again: paint, draw: (some) => { servers = some; build(); paint(); } };
}
