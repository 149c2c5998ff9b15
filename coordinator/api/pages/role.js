// The page of one role: its log, followed by its command, parameters, files and exits.

import { CFG, get, send } from "./api.js";
import { banner, card, empty, facts, heading, keepCurrent, link, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { changeDetector, h, refresh, show } from "./dom.js";
import { switchOver } from "./groups.js";
import { jobHistory } from "./job_history.js";
import { logCard } from "./log.js";
import { healthOf, isJob } from "./role_rows.js";
import { roleProblem } from "./server.js";
import { table } from "./table.js";
import { operableRoles } from "./team.js";
import { age, badge, look, shellCommand, sum, time } from "./words.js";

const EXIT_CAUSES = {
  crash: "Crashed", change: "Parameters changed", probe: "Health check failed", request: "Restart requested", stop: "Stopped", done: "Finished",
  lost: "Worker process or machine went down",
};
const SECRET_PIN = /^secrets\..+\.pin$/; // the coordinator adds this to refer to a version of the secret

// Lists nested parameters as [dotted path, value].
function flattened(value, path = "") {
  if (value === null || typeof value !== "object" || Array.isArray(value)) return [[path, typeof value === "string" ? value : JSON.stringify(value)]];
  return Object.entries(value).flatMap(([key, inner]) => flattened(inner, path ? `${path}.${key}` : key));
}

// `label` follows the title of each card.
function parameterCards({ command, files, ...others }, label) {
  const text = (value) => h("pre", { class: "wrapped", tabindex: 0 }, typeof value === "string" ? value : JSON.stringify(value, null, 2));
  return [
    command && card(["Command", label()], text(Array.isArray(command) ? shellCommand(command.map(String)) : command)),
    card(["Parameters", label()], table("Parameters", ["Name", "Value"], flattened(others).filter(([path]) => !SECRET_PIN.test(path)).map(([path, value]) => [h("code", {}, path), h("code", {}, value)]), empty("All other parameters have their default values"))),
    Object.keys(files ?? {}).length > 0 && card(["Files", label()], Object.entries(files).map(([name, content]) => h("details", {}, h("summary", {}, name), text(content)))),
  ];
}

function configuration({ running, pending }) {
  const note = (text) => () => h("small", {}, text);
  return [
    running && parameterCards(running.params, note(`of revision ${running.revision}`)),
    pending && h("section", { "aria-label": "Pending configuration" },
      banner("busy", running ? `Revision ${pending.revision} changes this role, but does not run here yet` : "It is not known which parameters this role runs with", [`The cards below show what revision ${pending.revision} asks for.`]),
      parameterCards(pending.params, () => badge("pending", `pending in revision ${pending.revision}`))),
  ];
}

function summary(role, restart) {
  const health = role.enabled ? (role.state ? healthOf(role.state) : role.offline ? "offline" : "unknown") : "disabled";
  const { tone, meaning } = look(health);
  const problem = role.state ? roleProblem(role.state) : role.reason;
  const trail = [["Roles", "#/roles"], role.server && [role.site, `#/site/${encodeURIComponent(role.site)}`], role.server && [role.server, `#/server/${encodeURIComponent(role.server)}`]].filter(Boolean);
  const restarts = sum(Object.values(role.restarts));
  return [
    heading(role.role, { trail, state: badge(health), actions: !isJob(role) && restart, about: [
      `Type ${role.type}`, role.state?.revision && ` · ${role.state.revision}`, role.began > 0 && [" · running since ", time(role.began)],
      restarts > 0 && ` · restarts: ${Object.entries(role.restarts).map(([cause, number]) => `${number} ${cause}`).join(", ")}`,
    ] }),
    problem && tone !== "good" && banner(tone === "quiet" ? "warn" : tone, { failed: role.state?.health === "healthy" ? "The last run of this job has failed" : "This role has failed", offline: "The server of this role is offline", unknown: "The state of this role is unknown" }[health] ?? meaning, [problem, tone === "bad" && "Check the log below. If the last change caused the failure, roll it back on the History page."]),
  ];
}

function groupFacts(group) {
  if (!group) return [];
  const voters = [...group.voters, group.coordinator_votes && "coordinator"].filter(Boolean);
  return [["State", badge(group.state)], ["Reason", group.reason], ["Voters", voters.join(", ")]];
}

function groupCard({ instances = [], waits, failure, group }, switchTo) {
  const hasOneName = instances.every(({ role }) => role === instances[0].role);
  const action = ({ role, server, does }) => switchTo && group && does !== "active"
    && h("button", { "aria-label": `Switch over to ${role} on ${server}`, onclick: () => switchTo(group.group, hasOneName ? server : role) }, "Switch over");
  return instances.length > 0 && card("Standby group", facts([...groupFacts(group), ["Waiting for", waits !== group?.reason && waits], ["Last switchover failed", failure]]),
    table("Instances", ["Role", "State", "Server", ""], instances.map((one) => [link("role", one.role), one.does === "active" ? badge(one.does) : one.does, link("server", one.server), action(one)])));
}

function history({ exits }) {
  return [
    exits.length > 0 && card("Recent exits", table("Recent exits", ["Time", "Cause", "Exit status", "Ran for", "Last output"], exits.map((exit) =>
      [time(exit.at), EXIT_CAUSES[exit.why] ?? exit.why, exit.signal || String(exit.status ?? "unknown"), age(exit.ran_s), exit.said.length > 0 && h("pre", { class: "wrapped" }, exit.said.join("\n"))]))),
  ];
}

export async function role(main, { about: [name = ""], who }) {
  const path = `${CFG}/roles/${encodeURIComponent(name)}`;
  const [top, parameters, bottom, alert] = [h("div", {}), h("div", {}), h("div", {}), h("div", { role: "alert" })];
  const mayOperate = (await operableRoles(who))(name);
  const [hasChanged, hasOtherState] = [changeDetector(), changeDetector()];
  let log = null;

  const restart = tried(alert, async () => {
    if (await confirmed(`The role ${name} will be stopped and started again.`, "Restart", name)) await send("POST", `${path}/restart`);
  }, load);
  const [runs, group] = [jobHistory(name, mayOperate, load), h("div", {})];
  const switchTo = mayOperate && tried(alert, (groupName, to) => switchOver(groupName, to, alert), load);
  async function load() {
    const described = await get(path, who.central ? { with_params: true } : {});
    if (hasOtherState([described.offline, Boolean(described.state)])) { // "offline" must not stay under "healthy"
      show(alert);
      if (log) log.retry();
    }
    runs.draw(described);
    refresh(group, groupCard(described, switchTo));
    refresh(top, summary(described, mayOperate && h("button", { id: "restart", onclick: restart }, "Restart")));
    refresh(bottom, history(described));
    if (hasChanged([described.running, described.pending])) show(parameters, configuration(described));
  }
  await load();
  log = mayOperate && logCard(name, `${path}/logs`);
  show(main, top, alert, runs.element, group, log ? log.element : card("Log", empty("Only operators and administrators can read logs", who.deploys?.length > 0 && "A team can read the logs of its own application.")), parameters, bottom);
  const stopPolling = keepCurrent(main, load);
  return () => { stopPolling(); if (log) log.stop(); };
}
