// Asks before edits that the user has not saved are lost, and keeps them when the session ends.

import { asked } from "./confirm.js";

const guards = new WeakMap();
let rescued = { owner: "", edits: {} }; // by name, from the page that was open when the session ended

// Protects the edits inside `element` while it is in the document. `isEdited` says whether there is anything to lose.
// `save` returns the edits that outlast the session, as an object of JSON values with a name for each.
export function guardEdits(element, isEdited, save = () => ({})) {
  element.dataset.guarded = "";
  guards.set(element, { isEdited, save });
  return element;
}

const editedIn = (place) => [place, ...place.querySelectorAll("[data-guarded]")].map((element) => guards.get(element)).filter((guard) => guard?.isEdited());
export const hasEdits = (place) => editedIn(place).length > 0;

// Resolves to whether an action may go on that discards the edits inside `place`.
export async function mayDiscard(place, question = "Your edits have not been saved, and will be lost.") {
  return !hasEdits(place) || asked(question, "Discard edits", "danger");
}

export function rescueEdits(place) {
  Object.assign(rescued.edits, ...editedIn(place).map(({ save }) => save()));
}

// Call this after each login. The edits of another account are dropped.
export function editAs({ domain, name }) {
  if (rescued.owner !== `${domain}/${name}`) rescued = { owner: `${domain}/${name}`, edits: {} };
}

// Returns the edits of that name once, if any were rescued.
export function takeRescued(name) {
  const edits = rescued.edits[name];
  delete rescued.edits[name];
  return edits;
}

// Replaces all rescued edits, and returns the previous ones. They must cross a single sign-on, which leaves the page.
export function exchangeRescued(others = { owner: "", edits: {} }) {
  const previous = rescued;
  rescued = others;
  return previous;
}

addEventListener("beforeunload", (event) => { if (hasEdits(document.body) || Object.keys(rescued.edits).length) event.preventDefault(); });
