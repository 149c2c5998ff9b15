// Edits or deletes a key. Saving keeps everything that the user has not changed: the line endings and the lease.

import { banner, field, form } from "./components.js";
import { asked, confirmed } from "./confirm.js";
import { h, show } from "./dom.js";
import { isRestorable } from "./key_history.js";
import { readKey } from "./key_store.js";
import { valueDifference, visible } from "./key_values.js";
import { urgentChoice, whomItReaches } from "./key_writes.js";
import { splitLines, withLineEndingsOf } from "./line_diff.js";
import { guardEdits, mayDiscard } from "./unsaved.js";

export const valueInput = (value = "") => h("textarea", { class: "value", rows: Math.min(20, splitLines(value).length + 3), spellcheck: "false", autocapitalize: "none", autocorrect: "off", value });

export async function deleteKey(writes, { key, mod_revision: revision }, schema) {
  const [urgent, reach, isKept] = [urgentChoice(), ...await Promise.all([whomItReaches(key, schema), isRestorable(key)])];
  const afterwards = isKept ? "You can restore its value from the key's history." : h("strong", {}, "The key has no history, so its value cannot be restored.");
  if (!await confirmed([`The key is deleted ${reach}. `, afterwards, urgent.element], "Delete", visible(key))) return;
  const result = await writes.submit({ key, revision, value: null, urgent: urgent.input.checked }, "deleted");
  if (result === "conflict") throw { detail: "The key has changed in the meantime, so it was not deleted", hint: "Check the current value first." };
}

// A form that writes a key, and keeps its text until the write has succeeded. `save` gets the place for messages, and a
// function that submits a write as `writes.submit` does. `isEdited` and `rescue` are the functions of `guardEdits`.
export function writeForm(label, fields, writes, { isEdited, rescue, save }) {
  const urgent = urgentChoice();
  let isUnderWay = false; // the change then goes on without this page
  const submit = (write) => writes.submit({ ...write, urgent: urgent.input.checked, onAccepted: () => { isUnderWay = true; } }).finally(() => { isUnderWay = false; });
  return guardEdits(form(label, [fields, urgent.element], (result) => save(result, submit)), () => !isUnderWay && isEdited(), rescue);
}

// `item` is the key as it was read, or has the `mod_revision` 0 for a new key. `close` may get a message. `text` continues an edit.
export function keyEditor(writes, { item, text }, close) {
  const input = valueInput(item.is_secret ? "" : item.value);
  input.classList.toggle("masked", Boolean(item.is_secret));
  const untouched = input.value;
  input.value = text ?? untouched;
  let conflicting = null; // the key after another change, once the user has seen that change

  const save = async (result, submit, base) => {
    const value = withLineEndingsOf(item.value, input.value);
    const outcome = await submit({ key: item.key, revision: base.mod_revision, value, lease: base.lease });
    if (outcome !== "conflict") return outcome === "saved" && close();
    const current = await readKey(item.key) ?? (!item.mod_revision && item);
    if (!current) throw { detail: "The key has expired or has been deleted, so nothing was saved", hint: "To create the key again, copy your text and add the key in its folder." };
    if (current.mod_revision && current.value === value && !current.encoding) return close("The key already has this value.");
    const isSame = current.value === base.value && current.encoding === base.encoding && current.mod_revision !== base.mod_revision;
    if (isSame) return save(result, submit, current); // programs rewrite a value to renew its TTL
    show(result, banner("bad", "The key has changed since you began to edit it, so nothing was saved", ["That change is shown below. Add it to your text if you want to keep it, and save again."]), valueDifference(item, current));
    conflicting = current;
  };
  const saveOrAsk = async (result, submit) => {
    if (input.value === untouched && item.mod_revision) return close("The value is unchanged, so nothing was saved.");
    const draft = { value: withLineEndingsOf(item.value, input.value), encoding: "", is_secret: item.is_secret };
    if (conflicting && !await asked(["Your text replaces the value that has been written in the meantime:", valueDifference(conflicting, draft)], "Overwrite")) return;
    input.readOnly = cancel.disabled = true;
    await save(result, submit, conflicting ?? item).finally(() => { input.readOnly = cancel.disabled = false; });
  };
  const hints = [item.is_secret && "Your text replaces the whole masked value.", item.lease && "The key keeps its lease, so it expires at the same time, and is written at once."];
  const element = writeForm("Save", field("Value", input, hints.filter(Boolean).join(" ")), writes,
    { isEdited: () => input.value !== untouched, rescue: () => ({ [`key ${item.key}`]: { item, text: input.value } }), save: saveOrAsk });
  const cancel = h("button", { type: "button", onclick: async () => await mayDiscard(element) && close() }, "Cancel");
  element.querySelector(".buttons").append(cancel);
  return element;
}
