// Edits or deletes a key. Saving keeps everything that the user has not changed: the line endings and the lease.

import { banner, field, form } from "./components.js";
import { asked, confirmed } from "./confirm.js";
import { h, show } from "./dom.js";
import { changeKey, readKey } from "./key_store.js";
import { valueDifference, visible } from "./key_values.js";
import { splitLines, withLineEndingsOf } from "./line_diff.js";

export const valueInput = (value = "") => h("textarea", { class: "value", rows: Math.min(20, splitLines(value).length + 3), spellcheck: "false", autocapitalize: "none", autocorrect: "off", value });

export async function deleteKey(key, revision) {
  if (!await confirmed("The key is deleted for every program that uses it.", "Delete", visible(key))) return;
  if (!await changeKey(key, revision, { op: "delete" })) throw { detail: "Somebody else has changed the key, so it was not deleted", hint: "Check the current value first." };
}

// `item` is the key as it was read, or has the `mod_revision` 0 for a new key. `close` is called with a message after saving, and without one after Cancel.
export function keyEditor(item, close) {
  const input = valueInput(item.is_secret ? "" : item.value);
  input.classList.toggle("masked", Boolean(item.is_secret));
  const untouched = input.value;
  let conflicting = null; // the key after somebody else's change, once the user has seen that change

  const save = async (result, base) => {
    const value = withLineEndingsOf(item.value, input.value);
    const revision = await changeKey(item.key, base.mod_revision, { op: "put", value, lease: base.lease });
    if (revision) return close(`The key was saved at store revision ${revision}.`);
    const current = await readKey(item.key);
    if (!current) throw { detail: "The key has expired or has been deleted, so nothing was saved", hint: "To create the key again, copy your text and add the key in its folder." };
    if (current.value === base.value && current.encoding === base.encoding) return save(result, current); // programs rewrite a value to renew its TTL
    show(result, banner("bad", "Somebody else has changed the key, so nothing was saved", ["Their change is shown below. Add it to your text if you want to keep it, and save again."]), valueDifference(item, current));
    conflicting = current;
  };
  const submit = async (result) => {
    if (input.value === untouched && item.mod_revision) return close("The value is unchanged, so nothing was saved.");
    if (!conflicting) return save(result, item);
    const draft = { value: withLineEndingsOf(item.value, input.value), encoding: "", is_secret: item.is_secret };
    if (await asked(["Your text replaces the value that somebody else has written:", valueDifference(conflicting, draft)], "Overwrite")) await save(result, conflicting);
  };
  const hints = [item.is_secret && "Your text replaces the whole masked value.", item.lease && "The key keeps its lease, so it expires at the same time."];
  const element = form("Save", [field("Value", input, hints.filter(Boolean).join(" "))], submit);
  element.querySelector(".buttons").append(h("button", { type: "button", onclick: () => close() }, "Cancel"));
  return element;
}
