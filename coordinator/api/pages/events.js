// Describes events in sentences.

import { empty } from "./components.js";
import { h } from "./dom.js";
import { live } from "./live.js";
import { countedStates, look, outcomeLabel, serverState, time } from "./words.js";

const SHOWN = 12;

function sentence({ kind, author, message, reason, now, ...event }) {
  const revision = event.version?.[1];
  const [why, by] = [reason ? `: ${reason}` : "", `${author ? ` by ${author}` : ""}${message ? `: ${message}` : ""}`];
  if (kind === "revision") return `Revision ${revision} was applied${by}`;
  if (kind === "rollout") return `Rollout of revision ${revision}: ${outcomeLabel(now)}${event.asked ? `, ${event.ready ?? 0} of ${event.asked} servers ready` : ""}`;
  if (kind === "server") return `${event.server}${event.site ? ` (${event.site})` : ""}: ${now ? look(serverState(now)).label : "removed"}${why}`;
  if (kind === "stages" && now === "begun") return `The rollout of revision ${revision} (${reason}) was started${by}`;
  if (kind === "stages") return `Rollout of revision ${revision}: ${outcomeLabel(now)}${why}`;
  if (kind === "settings") return `Change of the settings in ${reason}`;
  if (reason) return [event.site, event.server].filter(Boolean).length && kind !== "hold" ? `${event.server || event.site}${why}` : reason;
  return `${event.site}: ${countedStates(event.counts ?? {})}`;
}

// Lists the newest matching events. `past` holds stored events, oldest first; newer ones come from the event stream.
export function eventList(past = [], matches = () => true) {
  const newest = past.at(-1)?.wall ?? 0;
  const events = [...live.recent.filter((event) => event.wall > newest), ...past.toReversed()].filter(matches).slice(0, SHOWN);
  if (!events.length) return empty("No recent events");
  return h("ol", { class: "events" }, events.map((event) => h("li", {}, time(event.wall), h("span", {}, sentence(event)))));
}
