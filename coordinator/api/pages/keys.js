// The Keys page: the key-value store as folders. Values may be confidential, so they are fetched only on request.

import { buttons, card, empty, field, form, keepCurrent, textInput, tried } from "./components.js";
import { changeDetector, h, redrawn, refresh, show } from "./dom.js";
import { folderHeading } from "./folders.js";
import { deleteKey, valueInput } from "./key_editor.js";
import { recentChanges } from "./key_history.js";
import { browse, changeKey, fullName, keyAddress, mayWrite, shortName } from "./key_store.js";
import { expiry, valueCell, visible } from "./key_values.js";
import { settingsCard } from "./settings.js";
import { readersCard } from "./settings_readers.js";
import { sitesCard } from "./settings_sites.js";
import { table } from "./table.js";
import { count } from "./words.js";

const PAGE = 200;
const LAST_CHARACTER = "\u{10ffff}";

const address = (prefix) => `#/keys?folder=${encodeURIComponent(shortName(prefix))}`;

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

function newKeyForm(prefix, draw) {
  const [key, value] = [textInput({ required: true, value: prefix }), valueInput()];
  return card("Add a key", form("Add", [field("Key", key), field("Value", value)], async () => {
    const revision = await changeKey(key.value, 0, { op: "put", value: value.value });
    if (!revision) throw { detail: "This key already exists", hint: "Find it in the list and click Edit." };
    [key.value, value.value] = [prefix, ""];
    await draw();
    return `The key was saved at store revision ${revision}.`;
  }));
}

export async function keys(main, { query, who }) {
  const prefix = fullName(query.get("folder") ?? "");
  const [search, isWritable] = [textInput({ value: prefix }), mayWrite(who, prefix)];
  const [list, alert] = [h("div", {}), h("div", { role: "alert" })];
  const [shortValues, hasChanged] = [shortValuesChoice(who, tried(alert, draw)), changeDetector()];
  const [settings, readers, listCard] = [settingsCard(prefix, isWritable, alert, draw), readersCard(prefix, isWritable, alert, () => draw().then(() => loadCards(Date.now()))), card("", list)];
  const sites = sitesCard(prefix, query.get("site") ?? "", (found) => settings.draw(schema, ownValues = found));
  let [pageCount, latest, rows, schema, version, ownValues] = [1, 0, new Map(), null, "", new Map()];

  const nameInFolder = (key) => visible(key.slice(prefix.lastIndexOf("/") + 1) || key);
  const folderRow = (folder) => ({ cells: [h("a", { href: address(folder) }, nameInFolder(folder)), h("span", { class: "quiet" }, "Folder"), "", "", ""] });
  const keyRow = (item) => {
    const button = (text, act, kind) => h("button", { class: kind, "aria-label": `${text} ${item.key}`, onclick: tried(alert, act) }, text);
    const expires = item.lease ? h("span", {}) : "";
    return { expires, cells: [item.encoding ? h("code", {}, `${item.key} (base64)`) : h("a", { href: keyAddress(item.key) }, h("code", {}, nameInFolder(item.key))),
      valueCell(item, button), expires, String(item.mod_revision),
      isWritable && !item.encoding && buttons(h("a", { class: "button", href: `${keyAddress(item.key)}?edit`, "aria-label": `Edit ${item.key}` }, "Edit"),
        button("Delete", () => deleteKey(item.key, item.mod_revision).finally(draw), "danger"))] };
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
    settings.draw(schema = view, ownValues);
    version = [...items, ...schema?.settings.map(({ item }) => item) ?? []].map((item) => item?.mod_revision).join();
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
  const loadCards = (mark = version) => Promise.all([readers.load(schema, mark), sites.load(schema, mark)]); // an abort changes no key
  await draw();
  loadCards();
  const open = (event) => { event.preventDefault(); location.hash = address(search.value); };
  show(main, folderHeading("Keys", "keys", shortName(prefix)),
    h("form", { class: "filter", onsubmit: open }, h("label", {}, "Prefix ", search), h("button", {}, "Open"), h("label", {}, shortValues, " Show short values")),
    alert, query.get("site") ? [sites.element, readers.element, settings.element] : [readers.element, settings.element, sites.element], listCard, prefix.startsWith("/kv/") && recentChanges(prefix), isWritable && newKeyForm(prefix, draw));
  return keepCurrent(main, () => draw().then(loadCards));
}
