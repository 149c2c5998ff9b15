// A small chart of a program's errors and durations, before a change and with it.

import { h } from "./dom.js";
import { visible } from "./key_values.js";
import { count, duration } from "./words.js";

const percent = (share) => `${Number((100 * share).toPrecision(2))}%`;
// The title, the field and the format of each measure, and the least value that fills a bar.
const MEASURES = [["Failed requests", "error_share", percent, 0.05], ["Mean duration", "mean_s", (seconds) => duration(1000 * seconds), 0.1]];

function row(label, value, format, most, tone) {
  const fill = h("span", { class: tone });
  fill.style.width = `${(100 * (value ?? 0)) / most}%`;
  return [h("span", {}, label), h("div", { class: "track" }, value > 0 && fill), h("span", {}, value === null ? "not known" : format(value))];
}

export function metricsChart({ program, before, after, is_worse: isWorse }) {
  const measure = ([title, field, format, least]) => {
    const [old, fresh] = [before[field] ?? null, after[field] ?? null];
    const most = Math.max(least, old, fresh);
    return h("div", { role: "group", "aria-label": title }, h("strong", {}, title),
      row("Before", old, format, most, "quiet"), row("With the change", fresh, format, most, isWorse && fresh > 2 * old && fresh >= least ? "bad" : "busy"));
  };
  return h("figure", { class: "comparison" }, MEASURES.map(measure),
    h("figcaption", {}, h("small", {}, `Metrics of ${visible(program)}: ${count(before.requests, "request")} before, and ${after.requests.toLocaleString("en")} with the change`)));
}
