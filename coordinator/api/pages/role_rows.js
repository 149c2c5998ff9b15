// Loads rows of roles, and gives each the state that the user should see.

import { CFG, pages } from "./api.js";
import { serverState } from "./words.js";

const CORE_TYPES = new Set(["mic", "ic", "dc", "ws"]);

export const isJob = ({ type }) => ["job", "builtin:job"].includes(type);
export const isProgram = (role) => !CORE_TYPES.has(role.type) && !isJob(role);
export const failedRun = ({ failed_run: run }) => (run ? `Last run: ${run.detail || run.result}` : "");

// A job accepts runs even if they fail, so its own health does not show a failed run.
export const healthOf = (role) => (role.failed_run && role.health === "healthy" ? "failed" : role.health);

// Like a server, a role that has reported no problem counts as offline while its server is disconnected.
function displayed(role) {
  const own = role.state === "held" && role.presence ? (role.health ? "ready" : "scheduled") : role.state;
  const state = role.presence === "not_installed" ? role.presence : own === "ready" && role.online === false ? "offline" : serverState(own);
  const change = state === "ready" && role.progress === "scheduled" && "A change is scheduled";
  return { ...role, state: role.failed_run && state === "ready" ? "failed" : state, reason: [role.reason, failedRun(role), change].filter(Boolean).join("; ") };
}

export async function loadRoles(selector) {
  const roles = [];
  await pages(`${CFG}/roles`, selector, "roles", (page) => roles.push(...page.map(displayed)));
  return roles;
}

// Loads the roles that have these names, or that run on these servers or at these sites.
export async function rolesOf(kind, names) {
  const wanted = new Set(names);
  return (await loadRoles(kind !== "role" && names.length <= 20 ? { [kind]: names.join(",") } : {})).filter((role) => wanted.has(role[kind]));
}
