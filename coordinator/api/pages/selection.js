// Lets the user select several roles, servers or sites, and then restart their programs or follow their merged logs.

import { buttons, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { h, refresh } from "./dom.js";
import { restarts } from "./restarts.js";
import { mayOperate } from "./rights.js";
import { isProgram, rolesOf } from "./role_rows.js";
import { count, listing } from "./words.js";

// `kind` is "role", "server" or "site", and `listed` returns the names that match the page's filters. Only listed names
// count as selected, so an action never reaches something that a filter hides. A viewer gets no selection.
export function selectionOf(kind, who, listed) {
  if (!mayOperate(who, "programs")) return null;
  const [ticked, restarter, group] = [new Set(), restarts(), crypto.randomUUID()];
  const [total, alert] = [h("span", { class: "quiet", "aria-live": "polite" }), h("div", { role: "alert" })];
  const selected = () => [...new Set(listed())].filter((name) => ticked.has(name));

  const restart = async () => {
    const roles = (await rolesOf(kind, selected())).filter((role) => kind === "role" || isProgram(role));
    const names = [...new Set(roles.map(({ role }) => role))];
    if (!names.length) throw { detail: `The selected ${kind}s have no programs to restart` };
    const question = `${count(names.length, "role")} will be restarted, one at a time: ${listing(names, names.length, 10)}.${kind === "role" ? "" : " Jobs and Tiercast's own roles are left out."}`;
    if (await confirmed(question, "Restart", ...(names.length === 1 ? names : [String(names.length), "the number of roles"]))) await restarter.start(roles);
  };
  const all = h("input", { type: "checkbox", onchange: () => {
    ticked.clear();
    if (all.checked) for (const name of listed()) ticked.add(name);
    sync();
  } });
  const actions = [h("button", { onclick: tried(alert, restart) }, "Restart selected"),
    h("button", { onclick: () => { location.hash = `#/logs?${new URLSearchParams({ [kind]: selected().join(",") })}`; } }, "Follow logs")];

  function sync() {
    const [number, most] = [selected().length, new Set(listed()).size];
    for (const box of document.getElementsByName(group)) box.checked = ticked.has(box.dataset.name);
    for (const action of actions) action.disabled = !number;
    Object.assign(all, { checked: number > 0 && number === most, indeterminate: number > 0 && number < most });
    refresh(total, number > 0 && h("span", {}, `${count(number, kind)} selected`));
  }
  const box = (name) => h("input", { type: "checkbox", class: "select", name: group, "data-name": name, "aria-label": `Select ${name}`, checked: ticked.has(name), onchange: ({ target }) => {
    ticked[target.checked ? "add" : "delete"](name);
    sync();
  } });
  for (const action of actions) action.disabled = true;
  const toolbar = h("div", { class: "selection" }, buttons(h("label", {}, all, ` All ${kind}s`), actions, total));
  return { box, sync, toolbar, progress: [alert, restarter.element], stop: restarter.stop };
}
