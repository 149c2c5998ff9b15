// One server as it describes itself: its nodes and roles, beside what is asked of it.

import { CFG, get, send } from "./api.js";
import { field, form, h, redrawn, show, table, trouble } from "./dom.js";
import { live } from "./live.js";
import { badge, count, time } from "./words.js";

const EVENTS = 20;

function maintenance(name) {
  const hours = h("input", { type: "number", min: "0.1", step: "any", value: "2", required: true });
  const why = h("input", { maxlength: 1000 });
  return h("details", {}, h("summary", {}, "Maintenance"),
    h("p", { class: "quiet" }, "While it lasts, this server counts as absent, never as failed. The overview shows it, and ends it earlier."),
    form("Begin", [field("Hours", hours), field("Why", why)], async () => {
      await send("POST", `${CFG}/maintenance`, { names: [`server:${name}`], seconds: hours.valueAsNumber * 3600, message: why.value });
      live.renew();
      return `${name} is in maintenance.`;
    }));
}

// The tree of processes: ServerShell, its worker nodes, and their roles.
export function started({ server, boot, nodes, reason }) {
  const role = (one) => h("li", {}, h("a", { href: `#/role/${encodeURIComponent(one.role)}` }, one.role), " ", badge(one.health), h("span", { class: "quiet" }, ` ${one.revision}`));
  const node = (one) => h("li", {}, `worker node ${one.node}`,
    h("span", { class: "quiet" }, ` ${[one.state, one.pid && `process ${one.pid}`, one.restarts && count(one.restarts, "restart")].filter(Boolean).join(", ")}`), h("ul", {}, one.roles.map(role)));
  return h("ul", { class: "started" }, h("li", {}, `ServerShell of ${server.server}`, h("span", { class: "quiet" }, [server.revision && ` ${server.revision}`, boot && `started ${count(boot, "time")}`].filter(Boolean).join(", ")),
    reason ? h("p", { class: "quiet" }, reason) : h("ul", {}, nodes.map(node))));
}

function roles(name, nodes) {
  const rows = nodes.flatMap((node) => node.roles.map((role) => [h("a", { href: `#/role/${encodeURIComponent(role.role)}` }, role.role), role.type, badge(role.health), role.revision,
    [role.code, role.detail].filter(Boolean).join(": "), node.node]));
  return table(`Roles of ${name}`, ["Role", "Type", "Health", "Revision", "Why", "Node"], rows);
}

export async function server(page, { about: [name = ""], who }) {
  const main = h("div", {}, h("h1", {}, name), h("p", { class: "quiet" }, "Loading."));
  show(page, main, who.role !== "viewer" && maintenance(name));
  const path = `${CFG}/servers/${encodeURIComponent(name)}`;
  let last = "";
  let past = [];
  const draw = async () => {
    let found;
    try {
      found = await get(path);
    } catch (problem) {
      if (last || problem.status === 401) return;
      show(page, h("h1", {}, name), trouble(problem), h("p", {}, h("a", { href: "#/servers" }, "All servers")));
      return;
    }
    const recent = live.recent.filter((event) => event.server === name && event.wall > (past[0]?.wall ?? 0));
    const text = JSON.stringify([found, recent[0]?.wall, past[0]?.wall, live.state?.version]);
    if (text === last) return;
    last = text;
    const { server: seen, nodes } = found;
    const wanted = live.state?.version[1];
    const facts = [
      ["State", badge(seen.sync)], ["Why", seen.reason], ["Should run", wanted && `r${wanted}`], ["Runs", seen.revision], ["Has accepted", found.accepted], ["Site", seen.site],
      ["Address", found.address], ["Subscribes to", found.parent], ["Program", seen.program],
    ].filter(([, value]) => value);
    const events = [...recent, ...past].slice(0, EVENTS);
    redrawn(main, h("h1", {}, name),
      h("dl", { class: "facts" }, facts.map(([word, value]) => h("div", { class: word === "Why" && "wide" }, h("dt", {}, word), h("dd", {}, value)))),
      found.reason && h("p", { class: "trouble" }, found.reason),
      nodes.length > 0 && [h("section", {}, h("h2", {}, "Roles"), roles(name, nodes)), h("section", {}, h("h2", {}, "Started processes"), started(found))],
      events.length > 0 && h("section", {}, h("h2", {}, "What happened"), h("ol", { class: "events" }, events.map((event) =>
        h("li", {}, time(event.wall), event.kind === "hold" ? ` ${event.reason}` : ` ${event.now || "gone"}${event.reason ? `: ${event.reason}` : ""}`)))));
  };
  if (who.central) get(`${CFG}/past-events`, { server: name, limit: EVENTS }).then(({ events }) => { past = events.filter((event) => event.server === name).reverse(); return draw(); }, () => null);
  await draw();
  const again = setInterval(draw, 5000);
  const stop = live.listen((event) => event?.data?.server === name && draw());
  return () => { clearInterval(again); stop(); };
}
