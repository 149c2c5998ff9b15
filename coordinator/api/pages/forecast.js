// Displays the forecast of a plan, and lets the user choose when a change starts.

import { banner, field, textInput, withCode } from "./components.js";
import { h } from "./dom.js";
import { table } from "./table.js";
import { count, listing, releaseNumber, time, windowTime } from "./words.js";

const PROGRAMS = 4; // more programs are counted, and listed on demand
const NOTES = 10;
const ORIGINS = { option: "chosen here", document: "from the document", default: "default", kind: "implied" };
const WARNINGS = new Set(["last_replica", "keep", "source", "stages"]);
const UNINTERRUPTED = new Set(["start", "reload", "upgrade"]);
const CHOICES = {
  plain: ["Now", "Replicas restart in turn, and the servers that the rollback does not affect keep waiting."],
  schedule: ["As scheduled", "Each site restarts in its maintenance window."],
  urgent: ["Urgent: now, only where this change applies", "Replicas restart in turn, and all other servers keep waiting."],
  everywhere: ["Ignore the schedule: now, everywhere", "The same applications' changes that wait at other sites start too."],
};

// A rollback starts now unless it has an option, and it needs an explicit window to be scheduled.
export function startChoice(preset, changed, { isRollback = false } = {}) {
  const window = textInput({ placeholder: "22:00-05:00" });
  const windowField = h("div", { hidden: true }, field("Maintenance window", window, "The times are in each site's local time zone."));
  const inputs = Object.keys(CHOICES).filter((value) => isRollback || value !== "plain").map((value) => h("input", { type: "radio", name: "start", value, checked: value === preset }));
  const chosen = () => inputs.find((input) => input.checked).value;
  const oninput = () => {
    windowField.hidden = !isRollback || chosen() !== "schedule";
    changed();
  };
  const element = h("fieldset", { class: "choices", oninput }, h("legend", {}, "Start the change"),
    inputs.map((input) => h("label", {}, input, ` ${CHOICES[input.value][0]} `, h("small", {}, CHOICES[input.value][1]))), isRollback && windowField);
  const values = () => {
    if (chosen() === "urgent") return { urgent: true };
    if (chosen() === "everywhere") return { at_once: true };
    if (!isRollback) return {};
    if (chosen() === "schedule" && !window.value.trim()) throw new Error("Enter the maintenance window of the rollback.");
    return chosen() === "schedule" ? { window: window.value.trim() } : {};
  };
  return { element, values };
}

export function early({ early: { sites, servers }, restarts }) {
  const noun = restarts.some(({ cause }) => cause === "change") ? "other site" : "site";
  return sites ? `waiting changes at ${count(sites, noun)} (${count(servers, "server")})` : `waiting changes on ${count(servers, "other server")}`;
}

export function earlyWarning(forecast) {
  if (!forecast?.early) return null;
  const sites = [...new Set(forecast.restarts.filter(({ cause }) => cause === "early").flatMap((group) => group.sites))];
  const { instead } = forecast.early;
  const remedy = instead === "--urgent" ? `choose “${CHOICES.urgent[0]}”` : "set a maintenance window";
  return banner("warn", `This also starts ${early(forecast)} ahead of their maintenance window`, [listing(sites), instead && `To leave them waiting, ${remedy}.`].filter(Boolean));
}

function when({ when: wait, at, local_time: local, window, stage, step, offline, not_installed: isPlanned }) {
  const isExact = ["window", "freeze"].includes(wait) && !offline;
  const parts = [wait === "freeze" && "after the freeze", step && `in step ${step}`, stage && `in stage ${stage}`,
    wait === "rollout" && "once the rollout continues"].filter(Boolean);
  if (local) return [[...parts, isExact ? "" : "not before "].join(", "), window ? windowTime(at, local.split(" ").at(-1)) : time(at)];
  return parts.join(", ") || (isPlanned ? "on joining" : offline ? "on reconnecting" : "now");
}

function programs({ servers, server_count: serverCount, program_count: total }) {
  const lines = servers.flatMap(({ server, programs: own }) => own.map(({ role, action, certain }) => `${certain ? "" : "possibly "}${action} ${role} on ${server}`));
  const list = (items) => items.map((line) => h("small", { class: "values" }, line));
  if (total <= PROGRAMS) return list(lines);
  const details = h("details", {}, h("summary", {}, `${count(total, "program")} on ${count(serverCount, "server")}`));
  details.addEventListener("toggle", () => details.append(...list(total > lines.length ? [...lines, `and ${total - lines.length} more`] : lines)), { once: true });
  return details;
}

function how({ keep, servers, takes_turns: takesTurns = true, interrupted = [] }) {
  if (servers.every((server) => server.programs.every(({ action }) => UNINTERRUPTED.has(action)))) return "no program stops";
  if (!keep) return "all replicas together";
  if (!takesTurns) return "together, because no replica can stay up";
  const turns = `in turn, keeping ${count(keep, "replica")} up`;
  return interrupted.length ? `${turns}, but no replica of ${listing(interrupted)} stays up at its site` : turns;
}

function why({ cause, waiting_revisions: numbers, window }, { messages, first_revisions: first = {} }) {
  const waiting = listing(numbers.toReversed().map((number) => `revision ${releaseNumber(number, first[number])}${messages[number] ? ` (${messages[number]})` : ""}`), numbers.length, 2);
  if (cause === "early") return h("strong", { class: "warn" }, `${waiting}, ahead of the window`);
  if (cause === "handover") return "to follow the active instance of a standby group";
  if (cause === "rescheduled") return `${waiting}, moved to the window ${window}`;
  if (cause === "change") return waiting ? `this change, with the waiting ${waiting}` : "this change";
  return waiting ? `${waiting}, already scheduled` : "already scheduled";
}

export function forecastDetails(forecast) {
  if (!forecast?.restarts.length) return null;
  const { restarts, notes, policy } = forecast;
  const inForce = policy.filter(({ name, value, origin }) => origin !== "default" || (["stages", "keep"].includes(name) && !["", "0"].includes(value)));
  return [
    h("h3", {}, "Restarts"),
    table("Restarts", ["When", "Sites", "Programs", "How", "Why"], restarts.map((group) => [
      when(group), [listing(group.sites), group.offline && h("small", {}, group.not_installed ? " (not installed)" : " (offline)")], programs(group), how(group), why(group, forecast),
    ])),
    notes.slice(0, NOTES).map(({ kind, message }) => (WARNINGS.has(kind) ? banner("warn", withCode(message)) : h("p", { class: "quiet" }, withCode(message)))),
    notes.length > NOTES && h("p", { class: "quiet" }, `The page omits ${count(notes.length - NOTES, "more note")}.`),
    inForce.length > 0 && h("p", { class: "quiet" }, `Policy: ${inForce.map(({ name, value, origin }) => `${name} ${value || "none"} (${ORIGINS[origin] ?? origin})`).join(", ")}`),
  ];
}
