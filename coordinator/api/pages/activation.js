// The card in which an administrator plans and activates the prepared revision.

import { banner, card } from "./components.js";
import { h, show } from "./dom.js";
import { review } from "./review.js";
import { mayAdminister } from "./rights.js";
import { keepForActivation, keptInputs } from "./rollout_options.js";

// `draw(prepared)` keeps the card and its inputs for as long as the same revision is prepared.
export function activation(who, activated) {
  const element = h("div", {});
  let [revision, shown] = [0, null];
  const draw = (prepared) => {
    const wanted = (mayAdminister(who, "cfg") && prepared?.version[1]) || 0;
    if (wanted === revision) return;
    shown?.stop();
    revision = wanted;
    if (!revision) return show(element);
    const kept = keptInputs(prepared);
    const inputs = kept ?? {};
    shown = review(who, { source: () => ({ revision }), inputs, onInput: () => keepForActivation(prepared, inputs), onSubmit: () => () => { activated(); } });
    show(element, card(`Activate revision ${revision}`,
      !kept && banner("warn", "This revision was prepared elsewhere", ["Rollout options that were planned for it are not known here. Without options, the document's settings apply."]),
      shown.options), card("Review and apply", shown.result));
    shown.plan();
  };
  return { element, draw, stop: () => shown?.stop() };
}
