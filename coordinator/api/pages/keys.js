// The Keys page: the key-value store as folders. Values may be confidential, so they are fetched only on request.

import { buttons, card, empty, field, keepCurrent, textInput, tried } from "./components.js";
import { changeDetector, h, redrawn, refresh, show } from "./dom.js";
import { folderState } from "./folder_state.js";
import { folderHeading } from "./folders.js";
import { deleteKey, valueInput, writeForm } from "./key_editor.js";
import { recentChanges } from "./key_history.js";
import { browse, folderAddress, fullName, keyAddress, mayWrite, shortName } from "./key_store.js";
import { expiry, valueCell, visible } from "./key_values.js";
import { keyWrites } from "./key_writes.js";
import { settingsCard } from "./settings.js";
import { readersCard } from "./settings_readers.js";
import { sitesCard } from "./settings_sites.js";
import { table } from "./table.js";
import { takeRescued } from "./unsaved.js";
import { count } from "./words.js";

const PAGE = 200;
const [RELOAD_MS, LARGE_RELOAD_MS] = [1000, 5000]; // listing a folder of several pages reads the names of all keys
const LAST_CHARACTER = "\u{10ffff}";

// Returns the folder below `prefix` that contains a key, or "" if the key is directly under the prefix.
function folderOf({ key, encoding }, prefix) {
  const slash = encoding ? -1 : key.indexOf("/", prefix.length);
  return slash < 0 ? "" : key.slice(0, slash + 1);
}

// The browser remembers the choice for each account.
function shortValuesChoice({ domain, name }, changed) {
  const setting = `tiercast.short-values ${domain}/${name}`;
  const input = h("input", { type: "checkbox", onchange: changed });
  try {
    input.checked = localStorage.getItem(setting) === "true";
    input.addEventListener("change", () => localStorage.setItem(setting, input.checked));
  } catch { /* without storage, the choice ends with the page */ }
  return input;
}

// The name is relative to the folder, so the key cannot end up outside it.
function newKeyForm(prefix, writes) {
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  const start = prefix.slice(folder.length);
  const begun = takeRescued(`folder ${prefix}`);
  const [name, value] = [textInput({ required: true, value: begun?.name ?? start }), valueInput(begun?.value)];
  const fields = [field("Name", name, ["The key is created in ", h("code", {}, visible(folder))]), field("Value", value)];
  const save = async (_, submit) => {
    const key = name.value.startsWith("/") ? name.value : folder + name.value;
    if (!key.startsWith(folder) || key === folder || key.slice(folder.length).split("/").includes("..")) throw { detail: `This name is not inside the folder ${visible(folder)}`, hint: "Enter a name such as `port` or `db/port`, or open the other folder first." };
    const sent = [name.value, value.value];
    const result = await submit({ key, revision: 0, value: value.value });
    if (result === "conflict") throw { detail: "This key already exists", hint: "Find it in the list and click Edit." };
    if (result === "saved" && name.value === sent[0] && value.value === sent[1]) [name.value, value.value] = [start, ""];
  };
  const rescue = () => ({ [`folder ${prefix}`]: { name: name.value, value: value.value } });
  return card("Add a key", writeForm("Add", fields, writes, { isEdited: () => value.value !== "", rescue, save }));
}

export async function keys(main, { query, who }) {
  const prefix = fullName(query.get("folder") ?? "");
  const [search, isWritable] = [textInput({ value: prefix }), mayWrite(who, prefix)];
  const [list, alert] = [h("div", {}), h("div", { role: "alert" })];
  const [shortValues, hasChanged] = [shortValuesChoice(who, tried(alert, draw)), changeDetector()];
  const writes = keyWrites(draw, prefix.slice(0, prefix.lastIndexOf("/") + 1));
  const state = folderState(prefix, query.get("site") ?? "", (current) => [settings, readers, sites].forEach((one) => one.draw(current)));
  const [settings, readers] = [settingsCard, readersCard].map((make) => make(prefix, (key) => mayWrite(who, key), alert, writes, draw));
  const [sites, listCard] = [sitesCard(prefix, state.chooseSite), card("", list)];
  let [pageCount, latest, rows, schema, isLarge] = [1, 0, new Map(), null, false];

  const nameInFolder = (key) => visible(key.slice(prefix.lastIndexOf("/") + 1) || key);
  const folderRow = (folder) => ({ cells: [h("a", { href: folderAddress(folder) }, nameInFolder(folder)), h("span", { class: "quiet" }, "Folder"), "", "", ""] });
  const keyRow = (item) => {
    const button = (text, act, kind) => h("button", { class: kind, "aria-label": `${text} ${item.key}`, onclick: tried(alert, act) }, text);
    const expires = item.lease ? h("span", {}) : "";
    return { expires, cells: [item.encoding ? h("code", {}, `${item.key} (base64)`) : h("a", { href: keyAddress(item.key) }, h("code", {}, nameInFolder(item.key))),
      valueCell(item, button), expires, String(item.mod_revision),
      mayWrite(who, item.key) && !item.encoding && buttons(h("a", { class: "button", href: `${keyAddress(item.key)}?edit`, "aria-label": `Edit ${item.key}` }, "Edit"),
        button("Delete", () => deleteKey(writes, item, schema).finally(draw), "danger"))] };
  };
  async function draw() {
    const [request, folders, items] = [(latest += 1), new Set(), []];
    let [after, more, omitted, view] = ["", true, 0, null];
    for (let number = 0; more && number < pageCount; number += 1) {
      const page = await browse(prefix, { limit: PAGE, after, shortValues: shortValues.checked, folders: true });
      view ??= page.schema;
      for (const folder of [...page.folders ?? [], ...page.items.map((item) => folderOf(item, prefix))]) if (folder) folders.add(folder);
      items.push(...page.items.filter((item) => !folderOf(item, prefix)));
      [more, omitted] = [page.more && page.items.length > 0, page.omitted_folders || omitted];
      const lastFolder = more && folderOf(page.items.at(-1), prefix); // the next page skips the rest of this folder
      after = lastFolder ? lastFolder + LAST_CHARACTER : page.items.at(-1)?.key;
    }
    if (request !== latest) return;
    [schema, isLarge] = [view, !view && (more || pageCount > 1)];
    state.load(schema, [...items, ...schema?.settings.map(({ item }) => item) ?? []].map((item) => item?.mod_revision).join());
    const described = new Set(schema?.settings.map(({ key }) => key));
    const entries = [...folders, ...items.filter(({ key }) => !described.has(key))];
    listCard.hidden = described.size > 0 && !entries.length && !more;
    const identities = entries.map((entry) => JSON.stringify(typeof entry === "string" ? entry : { ...entry, left_s: 0 }));
    rows = new Map(entries.map((entry, index) => { // an unchanged key keeps its displayed value
      const row = rows.get(identities[index]) ?? (typeof entry === "string" ? folderRow(entry) : keyRow(entry));
      if (row.expires) refresh(row.expires, expiry(entry));
      return [identities[index], row];
    }));
    if (!hasChanged([identities, more, omitted])) return;
    redrawn(list, table("Keys", ["Name", "Value", "Expires", "Store revision", ""], [...rows.values()].map(({ cells }) => cells), empty(`There are no keys under ${prefix}`, "Programs use keys to share state, locks and settings.")),
      omitted > 0 && h("p", { class: "warn" }, `The list omits ${count(omitted, "folder")}. Enter a longer prefix to find them.`),
      buttons(more && h("button", { onclick: tried(alert, () => { pageCount += 1; return draw(); }) }, "Load more")));
  }
  await draw();
  const open = (event) => { event.preventDefault(); location.hash = folderAddress(search.value); };
  show(main, folderHeading("Keys", "keys", shortName(prefix)),
    h("form", { class: "filter", onsubmit: open }, h("label", {}, "Prefix ", search), h("button", {}, "Open"), h("label", {}, shortValues, " Show short values")),
    alert, writes.element, settings.warning, query.get("site") ? [sites.element, readers.element, settings.element] : [readers.element, settings.element, sites.element], listCard, prefix.startsWith("/kv/") && recentChanges(prefix), isWritable && newKeyForm(prefix, writes));
  return keepCurrent(main, draw, () => (isLarge ? LARGE_RELOAD_MS : RELOAD_MS));
}
