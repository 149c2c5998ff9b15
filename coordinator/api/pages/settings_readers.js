// Shows which servers and programs have the current settings of a folder.

import { get } from "./api.js";
import { card, facts, trouble } from "./components.js";
import { h, refresh } from "./dom.js";
import { KV, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { compareNames, table } from "./table.js";
import { age, badge, count, listing, urgency } from "./words.js";

const MEANINGS = { current: "Uses the current settings", waiting: "Has not answered the last change yet", rejected: "Has rejected the current settings", silent: "Has stopped reporting" };
const note = (text, tone = "") => text && h("small", { class: `values ${tone}` }, text);

function servers({ confirmed, waiting, offline }) {
  return [`${confirmed} of ${confirmed + waiting.length + offline.length} have stored the current revision`,
    note(waiting.length > 0 && `Waiting: ${listing(waiting)}`), note(offline.length > 0 && `Offline: ${listing(offline)}`), note("Programs that read locally do not confirm.")];
}

function programs({ current, waiting, rejected, silent, collecting_s: seconds, overflow }) {
  const total = current + waiting + rejected;
  return [total ? `${current} of ${total} use the current revision` : "None is reporting", note(silent > 0 && `Not counted: ${count(silent, "silent program")}`, "warn"),
    note(seconds > 0 && "Incomplete: a new coordinator is still collecting reports.", "warn"), note(overflow && "Incomplete: there are too many programs to keep all reports.", "warn")];
}

function programRow({ host, program, pid, prefix, state, revision, rejected, reason, age_s: seconds }, index, folder) {
  return [h(index ? "span" : "strong", { class: index > 0 && "quiet" }, visible(host) || "Unknown host"), [`${visible(program)} (pid ${pid})`, note(prefix !== folder && `Reads ${visible(shortName(prefix))}`)],
    Object.assign(badge(state), { title: MEANINGS[state] ?? "" }), revision ? String(revision) : "None",
    [rejected > 0 && `Rejected revision ${rejected}${reason && `: ${visible(reason)}`}`, note(state === "silent" && `Last report ${age(seconds)} ago`)]];
}

function programTable({ readers, current, waiting, rejected, silent }, folder) {
  const worst = (group) => Math.min(...group.map(({ state }) => (state === "current" ? 9 : urgency(state))));
  const hosts = [...Map.groupBy(readers, ({ host }) => host)].sort(([a, first], [b, second]) => worst(first) - worst(second) || compareNames(a, b));
  const omitted = current + waiting + rejected + silent - readers.length;
  return [table("Programs", ["Host", "Program", "State", "Store revision", "Details"], hosts.flatMap(([, group]) => group.map((one, index) => programRow(one, index, folder))), null),
    omitted > 0 && h("p", { class: "quiet" }, `The list omits ${count(omitted, "program")}.`)];
}

// `load` never fails. Without a schema, the card appears only if the folder itself has programs.
export function readersCard(prefix) {
  const element = h("div", {});
  async function draw(schema) {
    const [listed, delivery] = await Promise.all([get(`${KV}/readers`, { prefix }),
      schema?.published && get(`${KV}/delivery`, { key: prefix }).catch((problem) => { if (problem.code !== "usage") throw problem; })]);
    const published = { "": "No", partly: h("span", { class: "warn" }, "Only partly, so local programs cannot read it"), wholly: "Yes" }[schema?.published];
    return (schema || listed.readers.some((one) => one.prefix === prefix)) && card("Delivery", h("div", { class: "delivery" },
      facts([["Published", published], ["Servers", delivery && servers(delivery)], ["Programs", programs(listed)]]), programTable(listed, prefix)));
  }
  const load = async (schema) => refresh(element, /^\/kv\/.*\/$/s.test(prefix) && await draw(schema).catch((problem) => problem.code !== "not_found" && trouble(problem)));
  return { element, load };
}
