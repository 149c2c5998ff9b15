// The inputs with which the user overrides the document's rollout settings.

import { field, select, textInput } from "./components.js";
import { h } from "./dom.js";
import { startChoice } from "./forecast.js";

const PREPARED = "tiercast.prepared";

// The coordinator takes rollout options only at the activation, so the browser keeps those of a prepared revision.
// The choice to replace a rollout concerns only the one that is in progress now.
export function keepForActivation({ version, digest }, inputs) {
  try {
    localStorage.setItem(PREPARED, JSON.stringify({ revision: version[1], digest, inputs: { ...inputs, replace: false } }));
  } catch { /* the activation then says that it does not know the options */ }
}

export function keptInputs({ version, digest }) {
  try {
    const kept = JSON.parse(localStorage.getItem(PREPARED));
    return kept?.revision === version[1] && kept.digest === digest ? kept.inputs : null;
  } catch {
    return null;
  }
}

// Returns the contents of the named inputs in `place`.
export function readInputs(place) {
  const inputs = [...place.querySelectorAll("[name]")].filter(({ type, checked }) => type !== "radio" || checked);
  return Object.fromEntries(inputs.map(({ name, type, checked, value }) => [name, type === "checkbox" ? checked : value]));
}

export function fillInputs(place, contents) {
  for (const input of place.querySelectorAll("[name]")) {
    const content = contents[input.name];
    if (content === undefined) continue;
    if (input.type === "radio") input.checked = input.value === content;
    else input[input.type === "checkbox" ? "checked" : "value"] = content;
  }
}

// A team chooses one of its `applications`. `values` returns the options as fields of a request.
export function rolloutOptions(applications) {
  const named = (name, input) => Object.assign(input, { name });
  const application = applications && named("application", select(applications.map((name) => [name, name])));
  const stages = textInput({ name: "stages", placeholder: "1, 10%, site:west, rest" });
  const by = named("by", select([["", "As in the document"], ["server", "Single servers"], ["site", "Whole sites"]]));
  const window = textInput({ name: "window", placeholder: "22:00-05:00" });
  const minutes = h("input", { name: "minutes", type: "number", min: "0", step: "any" });
  const start = startChoice("schedule", () => null);
  const [autoRevert, replace] = ["autoRevert", "replace"].map((name) => h("input", { name, type: "checkbox" }));
  const toggle = (input, label) => h("label", { class: "field" }, input, ` ${label}`);
  const details = h("details", {}, h("summary", {}, "Rollout options"), h("div", { class: "fields" },
    field("Stages", stages, "The rollout stops at the first failure. Leave this empty to use the document's setting."),
    field("Stage unit", by),
    field("Maintenance window", window, "The times are in each site's local time zone."),
    !application && field("Minutes to confirm", minutes, "Unless you confirm the change within this time, the previous revision is restored.")),
  toggle(autoRevert, "Revert automatically if a server fails"), toggle(replace, "Replace the rollout in progress"));
  const element = h("div", {}, application && field("Application", application, "Only the section of this application is applied."), start.element, details);
  const blank = readInputs(element);
  const fill = (contents) => {
    fillInputs(element, { ...blank, ...contents });
    details.open = Object.values(readInputs(details)).some(Boolean);
  };
  const values = () => {
    const list = stages.value.split(",").map((stage) => stage.trim()).filter(Boolean);
    const all = { application: application?.value, stages: list.length > 0 && list, by: by.value, window: window.value.trim(), confirm_s: minutes.valueAsNumber * 60, auto_revert: autoRevert.checked, ...start.values(), replace: replace.checked };
    return Object.fromEntries(Object.entries(all).filter(([, value]) => value));
  };
  return { element, fill, values };
}
