// The Topology page: which site relay each server is connected to. Changes and acknowledgements move along the lines.

import { CFG, get, pages } from "./api.js";
import { card, field, heading, link, trouble } from "./components.js";
import { h, show } from "./dom.js";
import { everyone, live } from "./live.js";
import { coloured, mark, sheet, shortened } from "./map.js";
import { started } from "./server.js";
import { count, duration, look, revisionsByApplication, revisionsOf, serverState, time } from "./words.js";

const SIZE = 11;
const STEP = SIZE + 3;
const LINE = 18;
const WIDTH = 214;
const GAP = 22;
const HEAD = 44; // of the box of a site relay: its name, and what its site runs
const TOP = 62; // of the coordinator's box
const NAMED = 12; // servers of a site relay that are listed by name; more are marks alone
const MOVES_MS = 1000; // how long a line shows that something goes along it
const OFFLINE = "Offline";
const DIRECT = "No site relay";

// Groups servers by site relay, the largest group first. Directly connected and offline servers come last.
export function grouped(servers) {
  const found = Map.groupBy(servers, (one) => (one.linked ? one.parent || DIRECT : OFFLINE));
  const last = (name) => (name === OFFLINE ? 2 : name === DIRECT ? 1 : 0);
  return [...found].sort(([a, left], [b, right]) => last(a) - last(b) || right.length - left.length || a.localeCompare(b));
}

// A box for each group in rows, with the line that leads there from the coordinator's box.
function placed(groups, width) {
  const columns = Math.max(1, Math.floor((width - GAP) / (WIDTH + GAP)));
  const named = (members) => members.length <= NAMED;
  const perRow = Math.floor((WIDTH - 16) / STEP);
  const high = (members) => HEAD + (named(members) ? members.length * LINE : Math.ceil(members.length / perRow) * STEP) + 8;
  const [middle, trunk] = [width / 2, 6];
  const boxes = [];
  let top = TOP + 2 * GAP;
  for (let start = 0; start < groups.length; start += columns) {
    const row = groups.slice(start, start + columns);
    const left = Math.max(GAP, (width - row.length * (WIDTH + GAP) + GAP) / 2);
    const bus = top - GAP;
    row.forEach(([name, members], at) => {
      const x = left + at * (WIDTH + GAP);
      const down = start ? [[trunk, TOP + GAP], [trunk, bus]] : [];
      boxes.push({ name, members, x, y: top, high: high(members), way: [[middle, TOP], [middle, TOP + GAP], ...down, [x + WIDTH / 2, bus], [x + WIDTH / 2, top]] });
    });
    top += Math.max(...row.map(([, members]) => high(members))) + 2 * GAP;
  }
  return { boxes, named, perRow, height: top - GAP };
}

function line(context, way, colour, offset = null) {
  context.beginPath();
  way.forEach(([x, y], at) => (at ? context.lineTo(x, y) : context.moveTo(x, y)));
  context.strokeStyle = colour;
  context.lineWidth = offset === null ? 1.5 : 3;
  context.setLineDash(offset === null ? [] : [6, 8]);
  context.lineDashOffset = offset ?? 0;
  context.stroke();
  context.setLineDash([]);
}

// What moves: a revision down to a site relay until a moment, and acks up from it.
class Moves {
  #down = 0;
  #up = new Map();

  sent(now) { this.#down = now + MOVES_MS; }
  acked(name, now) { this.#up.set(name, Math.max(now, this.#down) + MOVES_MS); }

  of(name, now) {
    if (name === OFFLINE) return "";
    return now < this.#down ? "down" : now < (this.#up.get(name) ?? 0) ? "up" : "";
  }

  any(now) { return now < this.#down || [...this.#up.values()].some((until) => now < until); }
}

function picture(canvas, width, groups, moves, sites) {
  const { boxes, named, perRow, height } = placed(groups, width);
  const { context, colour, family } = sheet(canvas, width, height);
  const now = performance.now();
  const { rollout, version } = live.state ?? {};
  const cells = [];
  const text = (told, x, y, { bold = false, tone = "text", room = WIDTH - 16, size = 13 } = {}) => {
    context.font = `${bold ? "600 " : ""}${size}px ${family}`;
    context.fillStyle = colour(tone);
    context.fillText(shortened(context, told, room), x, y);
  };
  const box = (x, y, wide, high) => {
    context.fillStyle = colour("raised");
    context.strokeStyle = colour("line");
    context.lineWidth = 1;
    context.beginPath();
    context.roundRect(x, y, wide, high, 6);
    context.fill();
    context.stroke();
  };
  for (const one of boxes) if (one.name !== OFFLINE) line(context, one.way, colour("quiet"));
  const still = matchMedia("(prefers-reduced-motion: reduce)").matches;
  for (const one of boxes) {
    const way = moves.of(one.name, now);
    if (way) line(context, one.way, colour(way === "down" ? "busy" : "good"), still ? 0 : (way === "down" ? -now : now) / 12);
  }
  box(width / 2 - 130, 1, 260, TOP - 1);
  text("Coordinator", width / 2 - 120, 19, { bold: true });
  text(version?.[1] ? `Revision ${version[1]} is active` : "No revision is active", width / 2 - 120, 36);
  const all = rollout && everyone(live.state);
  if (all) text(`${all.ready} of ${all.asked} servers are ready`, width / 2 - 120, 53, { tone: "quiet" });
  for (const { name, members, x, y, high } of boxes) {
    const good = members.filter((one) => one.sync === "converged").length;
    const site = members[0].site;
    const took = name === OFFLINE ? "" : sites.get(site) ?? "";
    const listed = named(members);
    box(x, y, WIDTH, high);
    text(name, x + 8, y + 17, { bold: true, room: WIDTH - 94 });
    text(`${good} of ${members.length}`, x + WIDTH - 82, y + 17, { room: 78 });
    text([name === OFFLINE || name === DIRECT ? "" : site, took].filter(Boolean).join(" · "), x + 8, y + 34, { tone: "quiet", size: 12 });
    members.forEach((one, at) => {
      const [left, top] = listed ? [x + 8, y + HEAD + at * LINE] : [x + 8 + (at % perRow) * STEP, y + HEAD + Math.floor(at / perRow) * STEP];
      const { tone } = look(one.sync);
      context.fillStyle = context.strokeStyle = colour(tone);
      mark(context, tone, left, top, SIZE);
      if (listed) {
        text(one.server, left + 18, top + 10, { room: 110 });
        text(revisionsOf(one).join(", "), left + 136, top + 10, { tone: "quiet", room: 60 });
      }
      cells.push([one, left, top, listed ? WIDTH - 16 : SIZE]);
    });
  }
  return cells;
}

// Lists the processes of the chosen server.
function processes() {
  const name = h("input", { list: "servers-by-name", spellcheck: "false", autocomplete: "off" });
  const names = h("datalist", { id: "servers-by-name" });
  const told = h("div", { "aria-live": "polite" });
  const choose = async (server) => {
    name.value = server;
    try {
      const found = await get(`${CFG}/servers/${encodeURIComponent(server)}`);
      if (name.value === server) show(told, started(found), h("p", {}, link("server", server, `Open server ${server}`)));
    } catch (problem) {
      show(told, trouble(problem));
    }
  };
  name.addEventListener("change", () => name.value && choose(name.value));
  const offer = (servers) => {
    show(names, servers.slice(0, 100).map((one) => h("option", { value: one.server })));
    if (!name.value && servers.length) choose(servers[0].server);
  };
  return { element: card("Processes", field("Server", name, "You can also click a server in the diagram."), names, told), choose, offer };
}

export function tiers(main, { who: { central } }) {
  const found = new Map();
  const moves = new Moves();
  const sites = new Map(); // how long the acks of each site took
  const canvas = h("canvas", { role: "img", "aria-label": "Diagram of the coordinator, the site relays and their servers, which are also listed below" });
  const figure = h("figure", { class: "map tall" }, canvas);
  const list = h("ul", {});
  const when = h("p", { class: "quiet" });
  const problem = h("div", {});
  const below = processes();
  let cells = [];
  let due = 0;
  let traced = "";

  const draw = () => {
    due = 0;
    const groups = grouped([...found.values()].filter((one) => one.sync !== "parked"));
    cells = picture(canvas, figure.clientWidth || 600, groups, moves, sites);
    if (moves.any(performance.now())) return soon();
    show(list, groups.slice(0, 100).map(([name, members]) => h("li", {}, `${name}: ${members.filter((one) => one.sync === "converged").length} of ${count(members.length, "server")} converged`)));
  };
  const soon = () => { due ||= requestAnimationFrame(draw); };

  // When the revision was sent, and how long the acks of each site took.
  const trace = async () => {
    const { rollout } = live.state ?? {};
    if (!central || !rollout || traced === `${rollout.id} ${rollout.ready}`) return;
    traced = `${rollout.id} ${rollout.ready}`;
    const seen = await get(`${CFG}/rollouts/${encodeURIComponent(rollout.id)}/trace`).catch(() => null);
    if (!seen) return;
    sites.clear();
    for (const one of seen.sites) if (one.ready) sites.set(one.site, `ready in ${[...new Set([one.first_ms, one.last_ms].map(duration))].join(" to ")}`);
    show(when, `Revision ${seen.version[1]} was published at `, time(seen.started), `. The last acknowledgement arrived ${duration(seen.total_ms)} after the request.`);
    soon();
  };
  async function load() {
    try {
      const seen = new Map();
      await pages(`${CFG}/servers`, {}, "servers", (page) => {
        for (const one of page) seen.set(one.id || one.server, one);
      });
      found.clear();
      for (const [key, one] of seen) found.set(key, one);
      below.offer([...found.values()].filter((one) => one.linked && one.sync !== "parked"));
      show(problem);
      await trace();
    } catch (wrong) {
      show(problem, trouble(wrong));
    }
    soon();
  }
  const at = (event) => cells.find(([, x, y, wide]) => event.offsetX >= x && event.offsetX <= x + wide && event.offsetY >= y && event.offsetY <= y + SIZE)?.[0];
  canvas.addEventListener("click", (event) => { const one = at(event); if (one) below.choose(one.server); });
  canvas.addEventListener("mousemove", (event) => {
    const one = at(event);
    canvas.title = one ? `${one.server}: ${look(serverState(one.sync)).label}, ${revisionsByApplication(one)}${one.reason ? `, ${one.reason}` : ""}` : "";
    canvas.style.cursor = one ? "pointer" : "";
  });
  let again = 0;
  const stop = live.listen((event) => {
    const now = performance.now();
    const one = event?.kind === "server" && found.get(event.data.server);
    if (one) {
      Object.assign(one, { sync: event.data.now || "unknown", reason: event.data.reason ?? "" });
      if (one.sync === "converged") moves.acked(one.parent || DIRECT, now);
    } else if (event?.kind === "revision") moves.sent(now);
    else if (event?.kind === "rollout" && event.data.now === "converged") for (const server of found.values()) moves.acked(server.parent || DIRECT, now);
    if (event ? event.kind !== "coordinator" : !live.hasEvents) again ||= setTimeout(() => { again = 0; load(); }, 1000 + live.pause());
    soon();
  });
  const resized = new ResizeObserver(soon);
  resized.observe(figure);
  const uncoloured = coloured(soon);
  show(main, heading("Topology", { about: "Each server connects to a site relay, and each site relay connects to the coordinator." }), problem,
    card("Connections", when, figure, h("details", {}, h("summary", {}, "Show as a list"), list)), below.element);
  load();
  return () => { stop(); clearTimeout(again); cancelAnimationFrame(due); resized.disconnect(); uncoloured(); };
}
