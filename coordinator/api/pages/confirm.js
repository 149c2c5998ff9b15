// Dialogs. The user confirms a dangerous action by typing a name or a number.

import { field, textInput } from "./components.js";
import { h } from "./dom.js";
import { early } from "./forecast.js";
import { count, listing } from "./words.js";

// Describes what a plan removes, as in `the site north, 5 servers and 2 roles`.
export function removed({ sites, servers, roles }) {
  const parts = [
    sites.length && `the site${sites.length === 1 ? "" : "s"} ${listing(sites)}`,
    servers && count(servers, "server"), roles && count(roles, "role"),
  ].filter(Boolean);
  return [parts.slice(0, -1).join(", "), parts.at(-1)].filter(Boolean).join(" and ");
}

export const replacement = (replaces) => (replaces.length ? `This change replaces ${replaces.join(", and ")}.` : "");

// Asks the user to confirm a plan by typing its number of removals, which then becomes the limit. A plan without
// removals is confirmed by `revision` or `word`, if one is given. Resolves to additional request fields, or to null if the user cancels.
export async function agreed(planned, { button = "Apply", what = "", revision = 0, word = "" } = {}) {
  const { verdict, steps = [], plan, base, forecast, replaces = [] } = planned;
  const fields = { if_revision: base[1], ...(steps.length ? { steps: -1 } : {}) };
  if (verdict === "refused" && !steps.length) return fields; // the response will give the reason
  const gone = plan?.removals;
  const number = gone?.count;
  const loss = number && `This removes ${removed(gone)}.`;
  const typed = number ? [String(number), "the number of removals"] : revision ? [String(revision), "the revision to restore"] : word && [word];
  const others = forecast?.early && `This also starts ${early(forecast)} now, ahead of their maintenance window.`;
  // A rollback needs no `overwrite`, so only its own question can say that it replaces a prepared revision.
  const replaced = what ? (plan?.warnings ?? []).filter(({ rule }) => rule === "replace").map(({ message }) => `Note that ${message}.`) : [];
  const question = [what, ...replaced, what && replacement(replaces), loss, others].filter(Boolean).join(" ");
  if (typed ? !(await confirmed(question, button, ...typed)) : others && !(await asked(question, button))) return null;
  return gone ? { ...fields, allow_removals: number } : fields;
}

// Asks whether a plan may replace a rollout or a prepared revision, or overwrite the work of other accounts. Resolves like `agreed`.
export async function overwriteAgreed({ overwrites = [], replaces = [] }) {
  if (!overwrites.length) return !replaces.length || await asked(replacement(replaces), "Replace", "danger") ? {} : null;
  const authors = listing([...new Set(overwrites.map(({ author }) => author))]);
  const question = `This overwrites the work of ${authors}: ${overwrites.map(({ message }) => message).join("; ")}. ${replacement(replaces)}`;
  return (await confirmed(question, "Overwrite", "overwrite")) ? { overwrite: true } : null;
}

// Resolves to the typed text, or to "" if the user cancels. `fits` decides whether the text may be submitted.
function dialog(what, label, input, fits, button, kind) {
  return new Promise((answer) => {
    const yes = h("button", { value: "yes", class: kind, disabled: Boolean(input) }, button);
    input?.addEventListener("input", () => { yes.disabled = !fits(input.value); });
    const element = h("dialog", { "aria-label": button },
      h("form", { method: "dialog" }, h("h2", {}, button), h("p", {}, what), input && field(label, input),
        h("div", { class: "buttons" }, yes, h("button", { type: "button", onclick: () => element.close("no") }, "Cancel"))));
    const left = new AbortController();
    const leave = () => element.close("no");
    document.addEventListener("logged-out", leave, { signal: left.signal });
    addEventListener("hashchange", leave, { signal: left.signal });
    element.addEventListener("close", () => { left.abort(); element.remove(); answer(element.returnValue === "yes" ? input?.value ?? "yes" : ""); });
    document.body.append(element);
    element.showModal();
    (input ?? yes).focus();
  });
}

// `meaning` explains a `word` that is a number.
export async function confirmed(what, button, word, meaning = "") {
  const typed = textInput();
  return Boolean(await dialog(what, `Type ${word}${meaning && ` (${meaning})`} to confirm`, typed, (text) => text.trim() === word.trim(), button, "danger"));
}

// Asks without making the user type, for an action that loses nothing that is stored.
export const asked = async (what, button, kind = "main") => Boolean(await dialog(what, "", null, null, button, kind));

// The hidden name tells the browser's password manager whose password it is.
export const account = (name) => h("input", { type: "text", autocomplete: "username", value: name, hidden: true });

export function entered(name, what, button) {
  const password = h("input", { type: "password", autocomplete: "new-password" });
  return dialog([what, account(name)], "Password", password, (text) => text.length > 0, button, "main");
}
