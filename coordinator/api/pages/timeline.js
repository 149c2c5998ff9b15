// The timeline on which both a release and a change of settings show their stages.

import { h } from "./dom.js";
import { age, badge, look } from "./words.js";

const STEP_S = 5; // the time left changes no more often than this, because each change redraws the card

// Each step has a `title` and a `state`, and may have the `label` of that state, `isCurrent` and `details`.
export function timeline(steps) {
  return h("ol", { class: "stages", "aria-label": "Timeline" }, steps.map(({ title, state, label, isCurrent, details }) =>
    h("li", { class: look(state).tone, "aria-current": Boolean(isCurrent) && "step" }, h("div", {}, h("strong", {}, `${title} `), badge(state, label), details))));
}

export const timeLeft = (seconds) => `about ${age(Math.ceil(seconds / STEP_S) * STEP_S)} left`;
