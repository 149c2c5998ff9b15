// Displays a plan or a comparison of two revisions: a table of grouped changes, and changed texts side by side.

import { banner, empty, withCode } from "./components.js";
import { removed, replacement } from "./confirm.js";
import { h } from "./dom.js";
import { early, earlyWarning, forecastDetails } from "./forecast.js";
import { table } from "./table.js";
import { count, listing, sum } from "./words.js";

const ACTIONS = {
  start: ["good", "start"], added: ["good", "add"], stop: ["bad", "stop"], removed: ["bad", "remove"], renamed: ["busy", "rename"],
  restart: ["warn", "restart"], move: ["warn", "move"], hot: ["busy", "reload in place"], changed: ["busy", "change"],
};
const OPEN_TEXTS = 3; // further texts start collapsed

// The API reports a change to the text of a tiercast/2 document as a setting named `source`.
const isSource = (kind, name) => kind === "setting" && name === "source";

function action(name) {
  const [tone, label] = ACTIONS[name] ?? ["quiet", name];
  return h("span", { class: `state ${tone}` }, label);
}

function values(changes) {
  return changes.map(({ path, old, new: fresh }) => h("code", { class: "values" }, path, old !== null && fresh !== null && [" ", h("del", {}, old), " → ", h("ins", {}, fresh)]));
}

// Pairs the removed and the added lines of a unified diff.
function sideBySide(lines) {
  const rows = [];
  let [before, after] = [[], []];
  const cell = (text, tone) => h("td", { class: text !== undefined && tone }, text);
  const flush = () => {
    for (let index = 0; index < Math.max(before.length, after.length); index += 1) rows.push(h("tr", {}, cell(before[index], "removed"), cell(after[index], "added")));
    [before, after] = [[], []];
  };
  for (const line of lines) {
    if (line[0] === "-") before.push(line);
    else if (line[0] === "+") after.push(line);
    else if (line[0] === "\\") (after.length ? after : before).push(line);
    else {
      flush();
      rows.push(h("tr", {}, line[0] === " " ? [cell(line), cell(line)] : h("td", { class: "quiet", colspan: 2 }, line)));
    }
  }
  flush();
  return h("table", { class: "sides" }, h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Before"), h("th", { scope: "col" }, "After"))), h("tbody", {}, rows));
}

function changeTable({ groups, roles, left_out: omitted }) {
  const ungrouped = roles.length + (omitted?.roles ?? 0) - sum(groups.filter(({ kind }) => kind === "role").map((group) => group.count));
  return [
    table("Changes", ["What", "Action", "Affects", "Changes"], groups.filter(({ kind, name }) => !isSource(kind, name)).map((group) => [
      group.name, action(group.action),
      group.kind !== "setting" && [count(group.count, group.kind), group.kind === "role" && ` at ${count(group.sites, "site")}`, h("small", { class: "values" }, listing(group.examples, group.count, 3))],
      [values(group.changes), group.note && h("small", {}, group.note)],
    ]), empty("No role, server or site changes")),
    ungrouped > 0 && h("p", { class: "quiet" }, `The table omits ${count(ungrouped, "more changed role")}.`),
  ];
}

// `text` is the coordinator's own rendering. It starts expanded if it says more than the table does.
export function difference(data, text, expanded = false, forecast = null) {
  const plain = h("details", { open: expanded || !data?.groups }, h("summary", {}, "Show as text"), h("pre", { tabindex: 0 }, text));
  if (!data?.groups) return plain;
  return [changeTable(data), h("p", { class: "quiet" }, `${count(data.unchanged, "role")} unchanged`, forecast?.early && `, but this starts ${early(forecast)}`), forecastDetails(forecast),
    data.texts.map(({ what, path, lines }, index) => h("details", { open: index < OPEN_TEXTS }, h("summary", {}, isSource(what, path) ? "Document" : [`${path} `, h("small", {}, what)]), sideBySide(lines))),
    data.left_out?.texts > 0 && h("p", { class: "quiet" }, `${count(data.left_out.texts, "more changed text")} cannot be displayed here.`), plain];
}

export function planDetails({ verdict, plan, text, steps = [], outdated = [], obstacles = [], replaces = [], forecast }) {
  const { refusals = [], warnings: all = [], absent = [], removals, left_out: omitted } = plan ?? {};
  const warnings = all.filter(({ message }) => !obstacles.includes(message));
  const stranded = absent.filter(({ why }) => why);
  return [
    obstacles.map((message) => banner("bad", withCode(message))),
    replaces.length > 0 && banner("warn", replacement(replaces)),
    earlyWarning(forecast),
    !steps.length && refusals.slice(0, 10).map(({ rule, message, steps: remedy }) => banner("bad", [`${rule}: `, withCode(message)], remedy.map(withCode))),
    warnings.length > 0 && banner("warn", count(warnings.length, "warning"), warnings.slice(0, 10).map(({ rule, message }) => [`${rule}: `, withCode(message)])),
    removals?.count > 0 && banner("warn", `This change removes ${removed(removals)}`),
    absent.length > 0 && banner(stranded.length ? "bad" : "quiet", `${count(absent.length, "server")} offline: ${listing(absent.map(({ name }) => name))}`,
      stranded.slice(0, 10).map(({ name, why }) => `${name} would be unable to reconnect: ${why}`)),
    steps.length > 0 && [h("h3", {}, "Steps of the migration"), h("ol", {}, steps.map((step) => h("li", {}, step.text, step.final && h("strong", { class: "warn" }, ` This step cannot be undone: ${step.final}`)))),
      outdated.map((line) => h("p", { class: "quiet" }, withCode(line)))],
    difference(plan?.difference && { ...plan.difference, left_out: omitted }, text, verdict === "refused" && !refusals.length, forecast),
  ];
}
