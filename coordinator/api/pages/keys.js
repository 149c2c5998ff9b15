// The Keys page: the key-value store as folders. Values are fetched only on request, because they may be confidential.

import { ADMIN, get, send } from "./api.js";
import { buttons, card, empty, field, form, keepCurrent, textInput, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { changeDetector, h, redrawn, show } from "./dom.js";
import { folderHeading } from "./folders.js";
import { table } from "./table.js";

const KV = `${ADMIN}/kv`;
const PAGE = 200;
const LAST_CHARACTER = "\u{10ffff}";

const address = (prefix) => `#/keys?folder=${encodeURIComponent(prefix.replace(/^\/kv\//, ""))}`;

// Returns the folder below `prefix` that contains a key, or "" if the key is directly under the prefix.
function folderOf({ key, encoding }, prefix) {
  const slash = encoding ? -1 : key.indexOf("/", prefix.length);
  return slash < 0 ? "" : key.slice(0, slash + 1);
}

// Changes a key only if it is still at `revision`, so that nobody else's write is overwritten. 0 stands for a new key.
async function changeKey(key, revision, operation) {
  const result = await send("POST", `${KV}/txn`, { compare: [{ key, target: "mod", number: revision }], success: [{ key, ...operation }] });
  if (result.succeeded) return result;
  throw revision ? { detail: "The key has changed since it was read", hint: "Click Edit again to load the current value." } : { detail: "This key already exists", hint: "Find it in the list and click Edit." };
}

export async function keys(main, { query, who }) {
  const mayWrite = who.role !== "viewer";
  const root = who.central ? "/kv/" : `/kv/@${who.domain}/`;
  const start = query.get("folder") || root;
  const prefix = start.startsWith("/") ? start : `/kv/${start}`;
  const search = textInput({ value: prefix });
  const [key, value] = [textInput({ required: true, value: prefix }), h("textarea", { rows: 4, spellcheck: "false" })];
  const [list, alert] = [h("div", {}), h("div", { role: "alert" })];
  const hasChanged = changeDetector();
  let [editedRevision, pageCount, latest, rows] = [0, 1, 0, new Map()];

  const read = async (item) => {
    const { items: [current] } = await get(`${KV}/keys`, { key: item.key, encoding: item.encoding });
    if (!current) throw { detail: "This key has been deleted" };
    return current;
  };
  const keyRow = (item) => {
    const cell = h("div", {});
    const button = (text, act, kind) => h("button", { class: kind, "aria-label": `${text} ${item.key}`, onclick: tried(alert, act) }, text);
    const hide = () => redrawn(cell, button("Show", async () => {
      const current = await read(item);
      redrawn(cell, h("pre", { class: "wrapped", tabindex: 0 }, current.value), current.encoding && h("small", {}, "Binary, shown as base64 "), button("Hide", hide));
    }));
    const edit = async () => {
      const current = await read(item);
      if (current.encoding) throw { detail: "This value is binary and cannot be edited here" };
      [key.value, value.value, editedRevision] = [current.key, current.value, current.mod_revision];
      value.focus();
    };
    const remove = async () => {
      if (await confirmed("The key is deleted for every program that uses it.", "Delete", item.key)) await changeKey(item.key, item.mod_revision, { op: "delete" }).finally(draw);
    };
    hide();
    return [h("code", {}, item.encoding ? `${item.key} (base64)` : item.key.slice(prefix.lastIndexOf("/") + 1) || item.key), cell, String(item.mod_revision),
      mayWrite && !item.encoding && buttons(button("Edit", edit), button("Delete", remove, "danger"))];
  };
  async function draw() {
    const [request, entries] = [(latest += 1), []];
    let [after, more] = ["", true];
    for (let number = 0; more && number < pageCount; number += 1) {
      const page = await get(`${KV}/keys`, { key: prefix, prefix: true, keys_only: true, limit: PAGE, after });
      entries.push(...Map.groupBy(page.items, (item) => folderOf(item, prefix) || item).keys());
      more = page.more;
      const lastFolder = more && folderOf(page.items.at(-1), prefix); // the next page skips the rest of this folder
      after = lastFolder ? lastFolder + LAST_CHARACTER : page.items.at(-1)?.key;
    }
    if (request !== latest || !hasChanged([entries, more])) return;
    const identity = (entry) => JSON.stringify(entry);
    rows = new Map(entries.map((entry) => [identity(entry), rows.get(identity(entry)) // an unchanged key keeps its displayed value
      ?? (typeof entry === "string" ? [h("a", { href: address(entry) }, entry.slice(prefix.lastIndexOf("/") + 1)), h("span", { class: "quiet" }, "Folder"), "", ""] : keyRow(entry))]));
    redrawn(list, table("Keys", ["Name", "Value", "Store revision", ""], [...rows.values()], empty(`There are no keys under ${prefix}`, "Programs use keys to share state, locks and settings.")),
      buttons(more && h("button", { onclick: tried(alert, () => { pageCount += 1; return draw(); }) }, "Load more")));
  }
  const editor = form("Save", [field("Key", key), field("Value", value)], async () => {
    const { revision } = await changeKey(key.value, editedRevision, { op: "put", value: value.value });
    [key.value, value.value, editedRevision] = [prefix, "", 0];
    await draw();
    return `The key was saved at store revision ${revision}.`;
  });
  key.addEventListener("input", () => { editedRevision = 0; });
  await draw();
  const open = (event) => { event.preventDefault(); location.hash = address(search.value); };
  show(main, folderHeading("Keys", "keys", prefix.replace(/^\/kv\//, "")), h("form", { class: "filter", onsubmit: open }, h("label", {}, "Prefix ", search), h("button", {}, "Open")), alert, card("", list), mayWrite && card("Set a key", editor));
  return keepCurrent(main, draw);
}
