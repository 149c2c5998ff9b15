// Maintenance periods and freezes.

import { CFG, send } from "./api.js";
import { card, field, form, tried } from "./components.js";
import { h } from "./dom.js";
import { live } from "./live.js";
import { mayAdminister, mayOperate } from "./rights.js";
import { table } from "./table.js";
import { time } from "./words.js";

// `kind` is "server" or "site".
export function maintenanceForm(who, kind, name) {
  if (!who.central || !mayOperate(who, "cfg")) return null;
  const hours = h("input", { type: "number", min: "0.1", step: "any", value: "2", required: true });
  const reason = h("input", { maxlength: 1000 });
  return card("", h("details", {}, h("summary", {}, "Maintenance"),
    h("p", { class: "quiet" }, `During maintenance, this ${kind} counts as offline and never as failed. You can end the maintenance early on the Overview page.`),
    form("Start maintenance", [field("Duration in hours", hours), field("Reason", reason)], async () => {
      await send("POST", `${CFG}/maintenance`, { names: [`${kind}:${name}`], seconds: hours.valueAsNumber * 3600, message: reason.value });
      live.renew();
      return `${name} is in maintenance.`;
    })));
}

export function holdList(who, alert) {
  const holds = live.state?.holds ?? [];
  return holds.length > 0 && card("Maintenance and freezes", table("Maintenance and freezes", ["Applies to", "Kind", "Until", "Set by", "Reason", ""], holds.map((hold) => {
    const isFreeze = hold.kind === "freeze";
    const scope = hold.server || hold.site || "all sites";
    const request = isFreeze ? ["thaw", hold.site ? { site: hold.site } : {}] : ["maintenance/end", { names: [hold.server ? `server:${hold.server}` : `site:${hold.site}`] }];
    const end = tried(alert, () => send("POST", `${CFG}/${request[0]}`, request[1]), () => live.renew());
    const mayEnd = mayAdminister(who, "cfg") || (!isFreeze && who.central && mayOperate(who, "cfg"));
    return [scope, hold.kind, time(hold.until), hold.author, hold.message, mayEnd && h("button", { "aria-label": `End the ${hold.kind} of ${scope}`, onclick: end }, "End")];
  })));
}
