// Describes a staged change of settings: how far it has come, or how it has ended. Aborts such a change.

import { send } from "./api.js";
import { banner } from "./components.js";
import { asked } from "./confirm.js";
import { h } from "./dom.js";
import { KV, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { count, listing, time } from "./words.js";

const ENDINGS = { went_back: "went back", stuck: "could not go back", rejected: "was written, but has failed" };
export const sentence = (text) => text && `${visible(text[0].toUpperCase() + text.slice(1))}${/[.!?]$/.test(text) ? "" : "."}`;

export const sitesOf = (stages) => stages.flatMap(({ sites = [] }) => sites);
export const reachedSites = ({ stages, stage, is_delivered: isDelivered }) => sitesOf(stages.slice(0, isDelivered ? stage : stage - 1));
export const isWritten = ({ stages, stage, is_delivered: isDelivered }) => isDelivered && stage === stages.length;

function whereValuesAre(change) {
  const reached = reachedSites(change);
  if (change.state === "stuck" || change.state === "rejected") return "Its values are still in the folder.";
  if (change.state === "running") return !isWritten(change) && `The folder keeps its values until the last stage.${reached.length ? ` So far, the change has been sent to ${listing(reached)}.` : ""}`;
  if (isWritten(change)) return "Its values have been taken back from the folder.";
  return reached.length ? `Its values had been sent to ${count(reached.length, "site")} (${listing(reached)}), and never reached the folder.` : "Nobody has received its values.";
}

// `subject` names the change at the beginning of a sentence.
export function changeBanner(subject, change, ...actions) {
  const { state, stage, stages = [], waits_for: waitsFor, cause, reason, ended, notes = [], warnings = [] } = change;
  const place = stages.length ? ` in stage ${stage} of ${stages.length}` : "";
  if (state === "running") return banner("busy", `${subject} is${place}`, [waitsFor && `It waits for ${visible(waitsFor)}.`, whereValuesAre(change), ...warnings.map(sentence)], actions);
  if (state === "passed") return banner(notes.length ? "warn" : "good", `${subject} has passed, and is saved`, [stages.at(-1)?.result, ...notes].map(sentence));
  return banner(state === "aborted" ? "warn" : "bad", `${subject} ${ENDINGS[state] ?? `was ${state}`}${place}`,
    [sentence(cause + (reason ? `: ${reason}` : "")), place && whereValuesAre(change), ...notes.map(sentence), ended > 0 && h("small", {}, "As of ", time(ended))]);
}

export const abortButton = (change, abort) => h("button", { class: "danger", id: `abort-${change.id}`, onclick: () => abort(change) }, "Abort");

export async function abortChange({ prefix, id }) {
  if (!await asked(["This aborts the staged change of ", h("code", {}, visible(shortName(prefix))), ". The sites that have it return to the earlier values."], "Abort")) return;
  const { change } = await send("POST", `${KV}/abort`, { prefix, id });
  if (change?.id !== id || !["aborted", "stuck"].includes(change.state)) throw { detail: "The change had already ended, so nothing was aborted", hint: "Check the folder's current values." };
}
