// The part of the Overview page for the staff of a branch: their programs, what has failed and why, and Restart.

import { banner, buttons, card, empty, link, linkButton, loading, tried, trouble } from "./components.js";
import { asked } from "./confirm.js";
import { h, poll, refresh } from "./dom.js";
import { restarts } from "./restarts.js";
import { mayOperate } from "./rights.js";
import { isJob, isProgram, loadRoles } from "./role_rows.js";
import { compareNames } from "./table.js";
import { badge, count, look, urgency } from "./words.js";

const PROGRAMS = 50;
const FAILURES = 10;

const hasProblem = ({ state }) => ["bad", "warn"].includes(look(state).tone);

export function staffPrograms(who) {
  const [failure, problems, list, alert] = [h("div", {}), h("div", {}), h("div", {}, loading()), h("div", { role: "alert" })];
  const [restarter, mayRestart] = [restarts(), mayOperate(who, "programs")];

  const restartButton = (role, label, kind) => mayRestart && isProgram(role) && role.online !== false && h("button", { class: kind, "aria-label": label, onclick: tried(alert, async () => {
    if (await asked(`${role.role} on ${role.server} will be stopped and started again.`, "Restart")) await restarter.start([role]);
  }, load) }, "Restart");
  const problem = (role) => banner(look(role.state).tone, `${role.role} on ${role.server} needs attention`, [role.reason || look(role.state).meaning],
    restartButton(role, `Restart the failed ${role.role}`, "main"), linkButton(isJob(role) ? "Show the runs" : mayRestart ? "Show the log" : "Details", `#/role/${encodeURIComponent(role.role)}`));
  const entry = (role) => h("li", {}, h("div", {}, link("role", role.role), " ", badge(role.state),
    h("small", { class: "values" }, [`on ${role.server}`, isJob(role) && "job", ...(role.artifacts ?? []), !hasProblem(role) && role.reason].filter(Boolean).join(" · "))),
  buttons(restartButton(role, `Restart ${role.role}`)));

  async function load() {
    try {
      const roles = (await loadRoles({})).sort((a, b) => urgency(a.state) - urgency(b.state) || compareNames(a.role, b.role));
      const [failed, programs] = [roles.filter(hasProblem), roles.filter((role) => isProgram(role) || isJob(role))];
      const offline = [...new Set(roles.filter(({ online }) => online === false).map(({ server }) => server))];
      refresh(problems, failed.slice(0, FAILURES).map(problem),
        failed.length > FAILURES && h("p", {}, h("a", { href: "#/roles?state=trouble" }, `Show all ${count(failed.length, "problem")}`)),
        offline.length > 0 && banner("warn", offline.length === 1 ? `The server ${offline[0]} is offline` : `${count(offline.length, "server")} are offline`, ["Check the power and the network. A server that is only cut off keeps running its programs."]));
      refresh(list, programs.length ? h("ul", { class: "programs" }, programs.slice(0, PROGRAMS).map(entry)) : empty("No programs run at your sites"),
        programs.length > PROGRAMS && h("p", {}, h("a", { href: "#/roles" }, `Show all ${count(programs.length, "program")}`)));
      refresh(failure);
    } catch (error) {
      refresh(failure, trouble(error));
    }
  }
  load();
  const stopPolling = poll(load, () => 5000);
  return { element: [failure, problems, alert, restarter.element, card("Programs", list)], stop: () => { stopPolling(); restarter.stop(); } };
}
