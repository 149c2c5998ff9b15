// The page of one server: its state, roles, processes and events.

import { CFG, get } from "./api.js";
import { banner, card, empty, facts, heading, link, linkButton, trouble } from "./components.js";
import { h, poll, refresh, show } from "./dom.js";
import { eventList } from "./events.js";
import { stateOf } from "./fleet.js";
import { maintenanceForm } from "./holds.js";
import { live } from "./live.js";
import { machineCard } from "./machine.js";
import { failedRun, healthOf } from "./role_rows.js";
import { table } from "./table.js";
import { age, badge, count, look, revisionsByApplication } from "./words.js";

export const roleProblem = (role) => [[role.code, role.detail].filter(Boolean).join(": "), failedRun(role)].filter(Boolean).join("; ");

// The process tree: the server agent, its worker processes and their roles.
export function started({ server, boot, nodes, reason }) {
  const details = (...parts) => h("span", { class: "quiet" }, ` ${parts.filter(Boolean).join(", ")}`);
  const role = (entry) => h("li", {}, link("role", entry.role), " ", badge(healthOf(entry)), details(entry.revision));
  const node = (entry) => h("li", {}, `Worker process ${entry.node}`,
    details(entry.state, entry.pid && `PID ${entry.pid}`, entry.restarts && count(entry.restarts, "restart")), h("ul", {}, entry.roles.map(role)));
  return h("ul", { class: "started" }, h("li", {}, `Server agent of ${server.server}`, details(server.revision, boot && `started ${count(boot, "time")}`),
    reason ? h("p", { class: "quiet" }, reason) : h("ul", {}, nodes.map(node))));
}

function situation({ server, reason }, roles) {
  const { tone, meaning } = look(stateOf(server));
  if (!server.reason && !reason && tone === "good") return null;
  if (stateOf(server) === "offline") {
    return banner("warn", "This server is offline", [server.reason, "If the machine is still running, its programs keep their current configuration. The server catches up when it reconnects.", server.since_s > 0 && `It has been in this state for ${age(server.since_s)}.`]);
  }
  const failed = !reason && roles.find((role) => ["bad", "warn"].includes(look(role.health).tone));
  return banner(tone === "good" || tone === "quiet" ? "warn" : tone, server.sync === "failed" ? "This server has failed" : meaning, [server.reason, reason !== server.reason && reason],
    failed && linkButton(`Open the log of ${failed.role}`, `#/role/${encodeURIComponent(failed.role)}`, "main"));
}

function description(described, past, who) {
  const { server, nodes, last_roles: lastRoles = [] } = described;
  const roles = nodes.length ? nodes.flatMap((node) => node.roles) : lastRoles;
  const trail = [["Servers", "#/servers"], server.site && [server.site, `#/site/${encodeURIComponent(server.site)}`]].filter(Boolean);
  return [
    heading(server.server, { trail, state: badge(stateOf(server)) }), situation(described, roles), server.old_settings && banner("warn", "This server has old settings", server.old_settings),
    card("", facts([
      ["Running revision", revisionsByApplication(server)],
      ["Accepted revision", described.accepted], ["Active revision", live.state && `r${live.state.version[1]}`],
      ["Address", described.address], ["Connected to", described.parent], ["Agent version", server.program],
    ])),
    card(nodes.length || !roles.length ? "Roles" : "Roles, as last reported", table("Roles", ["Role", "Health", "Type", "Revision", "Reason"],
      roles.map((role) => [link("role", role.role), badge(healthOf(role)), role.type, role.revision, roleProblem(role)]), empty("This server has not reported any roles"))),
    machineCard(server.machine),
    h("div", { class: "columns" }, nodes.length > 0 && card("Processes", started(described)), who.central && card("Recent events", eventList(past, (event) => event.server === server.server))),
  ];
}

export async function server(main, { about: [name = ""], who }) {
  const path = `${CFG}/servers/${encodeURIComponent(name)}`;
  const content = h("div", {});
  let [described, past] = await Promise.all([get(path), who.central ? get(`${CFG}/past-events`, { server: name, limit: 20 }).then(({ events }) => events, () => []) : []]);
  const load = async () => {
    const failure = await get(path).then((response) => { described = response; }, (problem) => problem);
    refresh(content, failure && trouble(failure), description(described, past, who));
  };
  show(content, description(described, past, who));
  show(main, content, maintenanceForm(who, "server", name));
  const stopPolling = poll(load, () => 5000);
  const unlisten = live.listen((event) => event?.data?.server === name && load());
  return () => { stopPolling(); unlisten(); };
}
