// The page of one key: its value, when it expires, and its history. Values may be confidential, so they are shown only on request.

import { keyTrial } from "./change_notices.js";
import { banner, buttons, card, empty, facts, keepCurrent, tried } from "./components.js";
import { asked } from "./confirm.js";
import { h, redrawn, refresh, show } from "./dom.js";
import { folderHeading } from "./folders.js";
import { deleteKey, keyEditor } from "./key_editor.js";
import { historyCard, readHistory } from "./key_history.js";
import { browse, fullName, mayWrite, readKey, shortName } from "./key_store.js";
import { expiry, sizeOf, valueBlock, valueDifference } from "./key_values.js";
import { keyWrites, urgentChoice, whomItReaches } from "./key_writes.js";
import { takeRescued } from "./unsaved.js";
import { size } from "./words.js";

// As in `kv revert`, the key keeps its lease only if the restored value had one too.
function leaseAfterRevert(item, entry) {
  if (item?.lease) return entry.lease ? [item.lease, "The key keeps its lease, so it expires at the same time."] : [0, "The key will no longer expire, because this value had no lease."];
  return [0, entry.lease ? "This value had a lease, but the restored key will not expire." : ""];
}

export async function key(main, { about, query, who }) {
  const name = fullName(about.join("/"));
  const [alert, details, content, past] = [h("div", { role: "alert" }), h("div", {}), h("div", {}), h("div", {})];
  const isWritable = mayWrite(who, name);
  let [item, history, isEditing, isShown, started, applied, drawnRevision, isSecret] = [null, false, false, false, 0, 0, -1, false];
  let schema = null;
  const writes = keyWrites(load);

  const edit = (begun) => {
    if (!begun && item?.encoding) throw { detail: "This value is binary and cannot be edited here", hint: "Use `tiercast kv put` instead." };
    isEditing = true;
    show(content, card("", keyEditor(writes, begun ?? { item: item ?? { key: name, value: "", mod_revision: 0, is_secret: isSecret } }, (message) => {
      show(alert, message && banner("good", message));
      isEditing = false;
      drawValue();
      content.querySelector("#edit-key")?.focus();
    })));
    content.querySelector("textarea").focus();
  };
  const revert = (entry) => tried(alert, async () => {
    const [base, [lease, remark]] = [item, leaseAfterRevert(item, entry)];
    const [urgent, reach] = [urgentChoice(), await whomItReaches(name, schema)];
    if (!await asked([`This writes the value of store revision ${entry.revision} as a new change, ${reach}. ${remark}`, valueDifference(base, entry), urgent.element], "Revert")) return;
    const result = await writes.submit({ key: entry.key, revision: base?.mod_revision ?? 0, value: entry.value, lease, encoding: entry.encoding, urgent: urgent.input.checked }, "reverted");
    if (result === "conflict") throw { detail: "The key has changed in the meantime, so nothing was reverted", hint: "Check the newest change in the history." };
  }, load);

  function drawValue() {
    redrawn(past, history !== false && historyCard(history, item, isWritable ? revert : null, isShown));
    if (isEditing) return;
    const toggle = h("button", { id: "show-values", onclick: () => { isShown = !isShown; drawValue(); } }, isShown ? "Hide values" : "Show values");
    const actions = buttons(toggle, item && isWritable && [h("button", { id: "edit-key", onclick: tried(alert, () => edit()) }, "Edit"),
      h("button", { id: "delete-key", class: "danger", onclick: tried(alert, () => deleteKey(writes, item, schema), load) }, "Delete")]);
    const value = item && (isShown || isSecret ? valueBlock(item) : h("p", { class: "quiet" }, "The value is hidden."));
    redrawn(content, card((item || history?.entries?.length > 0) && ["Value", actions], value ?? empty("This key does not exist")));
  }
  // The value and the history may be large, so they are read again only after a change.
  async function load() {
    const request = (started += 1);
    const { items, schema: view } = await browse(name, { limit: 1 });
    const reach = view?.has_sections && await whomItReaches(name, view);
    schema = view;
    const summary = items.find((one) => one.key === name);
    const hasChanged = (summary?.mod_revision ?? 0) !== drawnRevision || isSecret !== Boolean(schema?.is_secret);
    const [current, changes] = hasChanged ? [await readKey(name), name.startsWith("/kv/") && await readHistory(name)] : [item, history];
    if (request < applied) return;
    [item, history, isSecret, applied] = [current, changes, Boolean(schema?.is_secret), request];
    for (const one of [item, ...history?.entries ?? []]) if (one) one.is_secret = isSecret;
    const expires = item && expiry(summary?.lease === item.lease ? summary : item);
    refresh(details, item && card("", facts([["Size", size(sizeOf(item))], ["Store revision", String(item.mod_revision)],
      ["Expires", expires ? [expires, expires.title && h("small", { class: "values" }, `${expires.title}, unless it is renewed`)] : "Never"],
      ["Sites", reach && `This is the base value ${reach}.`]])));
    if (!hasChanged) return;
    drawnRevision = item?.mod_revision ?? 0;
    drawValue();
  }
  await load();
  const trial = keyTrial(name, writes.shows);
  show(main, folderHeading("Keys", "keys", shortName(name)), alert, writes.element, trial.element, content, details, past);
  const begun = takeRescued(`key ${name}`);
  if (begun || (query.has(item ? "edit" : "add") && isWritable)) await tried(alert, edit)(begun);
  const stopReloading = keepCurrent(main, load);
  return () => { stopReloading(); trial.stop(); };
}
