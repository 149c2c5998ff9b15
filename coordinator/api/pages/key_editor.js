// Edits or deletes a key. Saving keeps everything that the user has not changed: the line endings and the lease.

import { banner, field, form } from "./components.js";
import { asked, confirmed } from "./confirm.js";
import { h, show } from "./dom.js";
import { readKey } from "./key_store.js";
import { valueDifference, visible } from "./key_values.js";
import { urgentChoice, whomItReaches } from "./key_writes.js";
import { splitLines, withLineEndingsOf } from "./line_diff.js";
import { guardEdits, mayDiscard } from "./unsaved.js";

export const valueInput = (value = "") => h("textarea", { class: "value", rows: Math.min(20, splitLines(value).length + 3), spellcheck: "false", autocapitalize: "none", autocorrect: "off", value });

export async function deleteKey(writes, { key, mod_revision: revision }, schema) {
  const urgent = urgentChoice();
  if (!await confirmed([`The key is deleted ${await whomItReaches(key, schema)}.`, urgent.element], "Delete", visible(key))) return;
  const result = await writes.submit({ key, revision, value: null, urgent: urgent.input.checked }, "deleted");
  if (result === "conflict") throw { detail: "Somebody else has changed the key, so it was not deleted", hint: "Check the current value first." };
}

// A form that writes a key, and keeps its text until the write has succeeded. `save` gets the place for messages, and a
// function that submits a write as `writes.submit` does.
export function writeForm(label, fields, writes, isEdited, save) {
  const urgent = urgentChoice();
  let isUnderWay = false; // the change then goes on without this page
  const submit = (write) => writes.submit({ ...write, urgent: urgent.input.checked, onAccepted: () => { isUnderWay = true; } }).finally(() => { isUnderWay = false; });
  return guardEdits(form(label, [fields, urgent.element], (result) => save(result, submit)), () => !isUnderWay && isEdited());
}

// `item` is the key as it was read, or has the `mod_revision` 0 for a new key. `close` may get a message.
export function keyEditor(writes, item, close) {
  const input = valueInput(item.is_secret ? "" : item.value);
  input.classList.toggle("masked", Boolean(item.is_secret));
  const untouched = input.value;
  let conflicting = null; // the key after somebody else's change, once the user has seen that change

  const save = async (result, submit, base) => {
    const outcome = await submit({ key: item.key, revision: base.mod_revision, value: withLineEndingsOf(item.value, input.value), lease: base.lease });
    if (outcome !== "conflict") return outcome === "saved" && close();
    const current = await readKey(item.key) ?? (!item.mod_revision && item);
    if (!current) throw { detail: "The key has expired or has been deleted, so nothing was saved", hint: "To create the key again, copy your text and add the key in its folder." };
    const isSame = current.value === base.value && current.encoding === base.encoding && current.mod_revision !== base.mod_revision;
    if (isSame) return save(result, submit, current); // programs rewrite a value to renew its TTL
    show(result, banner("bad", "Somebody else has changed the key, so nothing was saved", ["Their change is shown below. Add it to your text if you want to keep it, and save again."]), valueDifference(item, current));
    conflicting = current;
  };
  const saveOrAsk = async (result, submit) => {
    if (input.value === untouched && item.mod_revision) return close("The value is unchanged, so nothing was saved.");
    const draft = { value: withLineEndingsOf(item.value, input.value), encoding: "", is_secret: item.is_secret };
    if (conflicting && !await asked(["Your text replaces the value that somebody else has written:", valueDifference(conflicting, draft)], "Overwrite")) return;
    input.readOnly = cancel.disabled = true;
    await save(result, submit, conflicting ?? item).finally(() => { input.readOnly = cancel.disabled = false; });
  };
  const hints = [item.is_secret && "Your text replaces the whole masked value.", item.lease && "The key keeps its lease, so it expires at the same time, and is written at once."];
  const element = writeForm("Save", field("Value", input, hints.filter(Boolean).join(" ")), writes, () => input.value !== untouched, saveOrAsk);
  const cancel = h("button", { type: "button", onclick: async () => await mayDiscard(element) && close() }, "Cancel");
  element.querySelector(".buttons").append(cancel);
  return element;
}
