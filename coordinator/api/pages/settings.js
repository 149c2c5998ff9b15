// The settings of a folder that has a schema, followed by those that are unset.

import { banner, buttons, card, linkButton, tried } from "./components.js";
import { asked } from "./confirm.js";
import { h, redrawn, show } from "./dom.js";
import { deleteKey } from "./key_editor.js";
import { keyAddress } from "./key_store.js";
import { valueCell, visible } from "./key_values.js";
import { urgentChoice, whomItReaches } from "./key_writes.js";
import { describeOwnValues } from "./settings_sites.js";
import { table } from "./table.js";
import { badge, count, listing } from "./words.js";

const quiet = (text) => h("span", { class: "quiet" }, text);
const code = (text) => (text ? h("code", { class: "short" }, visible(text)) : quiet("Empty"));

// A switch or a list. It displays the stored value again until `change` has succeeded and the row is replaced.
function chooser(name, { type, choices, choice, default: fallback }, change, unset) {
  const [shown, properties] = [choice ?? fallback, { "aria-label": name, disabled: !change }];
  if (type === "boolean" && choices.length === 2 && shown !== null) {
    const toggle = (event) => { event.preventDefault(); change(String(shown !== "true")); };
    return h("label", {}, h("input", { ...properties, type: "checkbox", role: "switch", checked: shown === "true", onclick: toggle }), choice ?? quiet(unset));
  }
  const first = choice === null ? 1 : 0;
  const choose = ({ target }) => {
    const value = choices[target.selectedIndex - first];
    target.selectedIndex = Math.max(0, choices.indexOf(choice));
    change(value);
  };
  return h("select", { ...properties, onchange: choose }, choice === null && h("option", { disabled: true, selected: true }, unset),
    choices.map((one) => h("option", { selected: one === choice }, visible(one) || '""')));
}

// `reload` reads the folder again, and then calls `draw` with its state.
export function settingsCard(prefix, mayWrite, alert, writes, reload) {
  const [element, warning] = [h("div", {}), h("div", {})];
  let [rows, drawn, latestSchema] = [new Map(), "", null];

  function row(setting, isOwned, bySite, isMissing) {
    const { key, item, choices, choice } = setting;
    const [name, isStorable, isWritable] = [visible(key.slice(prefix.length)), !(isOwned && setting.is_secret), mayWrite(key)];
    const button = (text, act, kind) => h("button", { class: kind, "aria-label": `${text} ${key}`, onclick: tried(alert, act) }, text);
    const change = tried(alert, async (value) => {
      const urgent = urgentChoice();
      if (!await asked(["This sets ", h("code", {}, name), " to ", code(value), ` ${await whomItReaches(key, latestSchema)}.`, urgent.element], "Change")) return;
      const result = await writes.submit({ key, revision: item?.mod_revision ?? 0, value, lease: item?.lease, urgent: urgent.input.checked });
      if (result === "conflict") throw { detail: "The key has changed in the meantime, so nothing was saved", hint: "Check the current value first." };
    }, reload);
    const hasChooser = choices.length > 0 && (!item || (choice !== null && !item.is_secret));
    const unset = () => quiet(!isStorable ? "From a secret or the environment" : bySite ?? (setting.type.includes("object") ? "Unset, or in its subfolder" : "Unset"));
    const edit = Object.assign(linkButton(item ? "Edit" : "Set", `${keyAddress(key)}?${item ? "edit" : "add"}`), { ariaLabel: `${item ? "Edit" : "Set"} ${key}` });
    return [h("div", { class: "setting" }, h(isStorable ? "a" : "span", { href: isStorable && keyAddress(key) }, h("code", {}, name)), setting.description && h("small", {}, setting.description)),
      setting.type, setting.default === null ? setting.is_required && "Required" : code(setting.default),
      [isMissing && [badge("failed", "missing"), " "], hasChooser ? chooser(name, setting, isWritable && change, bySite ?? "Unset") : item ? valueCell(item, button) : !isMissing && unset()],
      isWritable && isStorable && buttons(!hasChooser && edit, item && button("Delete", () => deleteKey(writes, item, latestSchema).finally(reload), "danger"))];
  }

  function draw({ schema, sites }) {
    const ownValues = describeOwnValues(sites?.whole);
    const settings = ((latestSchema = schema)?.settings ?? []).toSorted((a, b) => !(a.item || a.is_missing) - !(b.item || b.is_missing));
    const bySite = ({ key, item }) => (item ? null : ownValues.get(key) ?? [...ownValues].find(([name]) => name.startsWith(`${key}/`))?.[1]);
    const isMissing = (one) => one.is_missing && (!schema.has_sections || Boolean(sites && !bySite(one))); // if only some sites lack it, they are invalid
    const identities = settings.map((one) => JSON.stringify([schema.is_owned, one, bySite(one), isMissing(one)], (field, value) => (field === "left_s" ? 0 : value)));
    if (drawn === (drawn = identities.join())) return;
    rows = new Map(settings.map((one, index) => [identities[index], rows.get(identities[index]) ?? row(one, schema.is_owned, bySite(one), isMissing(one))])); // an unchanged key keeps its displayed value
    const missing = settings.filter(isMissing).map(({ key }) => visible(key.slice(prefix.length)));
    show(warning, missing.length > 0 && banner("bad", `The folder lacks ${count(missing.length, "required setting")}: ${listing(missing)}`, ["A program that needs a missing setting rejects the folder, and cannot start."]));
    redrawn(element, rows.size > 0 && card(["Settings", h("span", { class: "label" }, schema.is_owned ? "Owned folder" : "Schema in the document")],
      table("Settings", ["Name", "Type", "Default", "Value", ""], [...rows.values()])));
  }
  return { element, warning, draw };
}
