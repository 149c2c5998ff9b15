// Asks before edits that the user has not saved are lost.

import { asked } from "./confirm.js";

const guards = new WeakMap();

// Protects the edits inside `element` while it is in the document. `isEdited` says whether there is anything to lose.
export function guardEdits(element, isEdited) {
  element.dataset.guarded = "";
  guards.set(element, isEdited);
  return element;
}

export const hasEdits = (place) => [place, ...place.querySelectorAll("[data-guarded]")].some((element) => guards.get(element)?.());

// Resolves to whether an action may go on that discards the edits inside `place`.
export async function mayDiscard(place, question = "Your edits have not been saved, and will be lost.") {
  return !hasEdits(place) || asked(question, "Discard edits", "danger");
}

addEventListener("beforeunload", (event) => { if (hasEdits(document.body)) event.preventDefault(); });
