// Standby groups: their table, and switchovers.

import { CFG, send } from "./api.js";
import { banner, card, link, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { h, show } from "./dom.js";
import { mayOperate } from "./rights.js";
import { sortableTable } from "./table.js";
import { badge, urgency } from "./words.js";

// Asks the coordinator what a switchover would do, and starts it if the user agrees. `to` may be empty. A message appears in `alert`.
export async function switchOver(group, to, alert) {
  const request = (body) => send("POST", `${CFG}/groups/${encodeURIComponent(group)}/switchover`, body, { headers: { "Idempotency-Key": crypto.randomUUID() } });
  const plan = await request({ to, rehearse: true });
  const question = `${plan.active} on ${plan.active_server} stops, and then ${plan.to} on ${plan.to_server} becomes active. The group has no active instance for a moment.`;
  if (!(await confirmed(question, "Switch over", group))) return;
  await request({ to: plan.to === plan.active ? plan.to_server : plan.to });
  show(alert, banner("busy", `The switchover to ${plan.to} on ${plan.to_server} was accepted`, [["The page of ", link("role", plan.to), " shows the result."]]));
}

// A card with the standby groups of some roles. It is hidden if the roles belong to no group.
export function groupCard(who, reload) {
  const alert = h("div", { role: "alert" });
  const list = sortableTable("Standby groups", [
    ["Group", ({ group }) => group, ({ group }) => group],
    ["State", ({ state }) => badge(state), ({ state }) => urgency(state)],
    ["Active instance", ({ state, active, active_server: server }) => active && state !== "no_active" && [link("role", active), ` on ${server}`, state === "unknown" && " (last known)"], ({ active }) => active],
    ["Reason", ({ reason }) => reason, ({ reason }) => reason],
    mayOperate(who, "programs") && ["", ({ group }) => h("button", { "aria-label": `Switch over ${group}`, onclick: tried(alert, () => switchOver(group, "", alert), reload) }, "Switch over")],
  ].filter(Boolean), { sortedBy: "State", ifEmpty: "" });
  const element = Object.assign(card("Standby groups", alert, list.element), { hidden: true });
  const draw = (roles) => {
    const groups = new Map(roles.filter(({ group }) => group).map(({ group }) => [group.group, group]));
    element.hidden = !groups.size;
    list.draw([...groups.values()]);
  };
  return { element, draw };
}
