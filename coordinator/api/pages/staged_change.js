// Describes a staged change of settings: how far it has come, its watch, or how it has ended. Aborts such a change.

import { send } from "./api.js";
import { banner } from "./components.js";
import { asked } from "./confirm.js";
import { h } from "./dom.js";
import { KV, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { metricsChart } from "./metrics_chart.js";
import { timeLeft, timeline } from "./timeline.js";
import { count, listing, time } from "./words.js";

const ENDINGS = { went_back: "went back", stuck: "could not go back", rejected: "was written, but has failed" };
export const sentence = (text) => text && `${visible(text[0].toUpperCase() + text.slice(1))}${/[.!?]$/.test(text) ? "" : "."}`;

export const sitesOf = (stages) => stages.flatMap(({ sites = [] }) => sites);
export const reachedSites = ({ stages, stage, is_delivered: isDelivered }) => sitesOf(stages.slice(0, isDelivered ? stage : stage - 1));
export const isWritten = ({ stages, stage, is_delivered: isDelivered }) => isDelivered && stage === stages.length;
export const isOpen = (change) => change?.state === "running" || change?.state === "untried";
export const isWatched = (change) => change?.state === "passed" && change.watched_until > 0;
const hasPassed = ({ stages = [] }) => Boolean(stages.at(-1)?.result); // even if the watch has taken the change back
export const endingOf = ({ state }) => ENDINGS[state] ?? `was ${state}`;

export function subjectOf({ author, reach }) {
  return `The change${reach?.keys?.length ? ` of ${visible(listing(reach.keys, reach.key_count, 3))}` : ""} by ${author}`;
}

function whereValuesAre(change) {
  const reached = reachedSites(change);
  if (change.state === "stuck" || change.state === "rejected") return "Its values are still in the folder.";
  if (change.is_deferred && isOpen(change)) return !isWritten(change) && "The folder has the new values, but each site keeps the earlier ones until its stage begins.";
  if (change.state === "running") return !isWritten(change) && `The folder keeps its values until the last stage.${reached.length ? ` So far, the change has been sent to ${listing(reached)}.` : ""}`;
  if (isWritten(change) || change.is_deferred) return "Its values have been taken back from the folder.";
  return reached.length ? `Its values had been sent to ${count(reached.length, "site")} (${listing(reached)}), and never reached the folder.` : "Nobody has received its values.";
}

// `subject` names the change at the beginning of a sentence.
export function changeBanner(subject, change, ...actions) {
  const { state, stage, stages = [], waits_for: waitsFor, cause, reason, ended, notes = [], warnings = [] } = change;
  const place = hasPassed(change) ? " during its watch" : stages.length ? ` in stage ${stage} of ${stages.length}` : "";
  const waiting = () => [waitsFor && `It waits for ${visible(waitsFor)}.`, whereValuesAre(change), ...warnings.map(sentence)];
  if (state === "untried") return banner("warn", `${subject} is saved, but no program has tried it`, waiting(), actions);
  if (state === "running") return banner("busy", `${subject} is on trial${place}`, waiting(), actions);
  if (state === "passed") {
    return banner(notes.length ? "warn" : "good", `${subject} has passed, and is saved`,
      [isWatched(change) && ["Until ", time(change.watched_until), ", it still goes back if programs fail because of it."], ...notes.map(sentence)], actions);
  }
  return banner(["aborted", "superseded"].includes(state) ? "warn" : "bad", `${subject} ${endingOf(change)}${place}`,
    [sentence(cause + (reason ? `: ${reason}` : "")), place && whereValuesAre(change), ...notes.map(sentence), ended > 0 && h("small", {}, "As of ", time(ended))], actions);
}

function stageStep(change, { sites = [], result }, index) {
  const { state, stage, stages, trying, started, expected_s: expectedS } = change;
  const title = `Stage ${index + 1}`;
  const who = h("p", {}, index + 1 < stages.length ? listing(sites) : sites.length ? `${listing(sites)} and all other programs` : "All programs");
  if (result) return { title, state: "done", details: [who, h("small", {}, sentence(result))] };
  if (index + 1 > stage) return { title, ...(isOpen(change) ? { state: "waiting" } : { state: "skipped", label: "not reached" }), details: who };
  if (state === "untried") return { title, state: "waiting", label: "untried", isCurrent: true, details: h("p", {}, listing(sites) || "The first site that returns") };
  if (state !== "running") return { title, ...endedStep(change), details: who };
  const leftS = started + expectedS - Date.now() / 1000;
  return { title, state, label: "on trial", isCurrent: true, details: [who, trying && h("small", {}, `Trying it: ${visible(trying)}`),
    expectedS > 0 && !change.is_deferred && h("small", {}, leftS > 0 ? `All stages: ${timeLeft(leftS)}` : "The stages take longer than expected")] };
}

const endedStep = ({ state }) => ({ went_back: { state: "failed", label: "went back" }, stuck: { state: "failed" }, rejected: { state: "failed" } })[state] ?? { state };

function watchStep(change) {
  const [title, length] = ["Watch", h("p", {}, `For ${Math.round(change.watch_s / 60)} min, a late failure takes the change back`)];
  if (isWatched(change)) return { title, state: "running", label: "watching", isCurrent: true, details: [length, h("small", {}, sentence(timeLeft(Math.max(1, change.watched_until - Date.now() / 1000))))] };
  if (change.state === "passed") return { title, state: "done", label: "ended" };
  if (hasPassed(change)) return { title, ...endedStep(change), details: h("p", {}, "At ", time(change.ended)) };
  return isOpen(change) ? { title, state: "waiting", details: length } : { title, state: "skipped", label: "not reached" };
}

// The banner of a change, above its timeline and the chart of its metrics.
export function changePicture(subject, change, ...actions) {
  const { stages = [], watch_s: watchS, metrics } = change;
  return [changeBanner(subject, change, ...actions), stages.length > 0 && timeline([...stages.map((stage, index) => stageStep(change, stage, index)), ...watchS ? [watchStep(change)] : []]),
    metrics && metricsChart(metrics)];
}

export const abortButton = (change, abort) => isOpen(change) && h("button", { class: "danger", id: `abort-${change.id}`, onclick: () => abort(change) }, "Abort");

export async function abortChange({ prefix, id }) {
  if (!await asked(["This aborts the staged change of ", h("code", {}, visible(shortName(prefix))), ". The sites that have it return to the earlier values."], "Abort")) return;
  const { change } = await send("POST", `${KV}/abort`, { prefix, id });
  if (change?.id !== id || !["aborted", "stuck"].includes(change.state)) throw { detail: "The change had already ended, so nothing was aborted", hint: "Check the folder's current values." };
}
