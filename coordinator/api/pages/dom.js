// Elements from data. Text is always a text node, so that nothing a user wrote becomes markup.

import { withoutEscapes } from "./escapes.js";

// Programs write terminal escape sequences into their output, and from there they reach states and reasons.
const nodes = (children) => children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false)
  .map((child) => (typeof child === "string" ? withoutEscapes(child) : child));

export function h(name, properties = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (key === "value" || key === "checked" || key === "disabled") element[key] = value;
    else element.setAttribute(key, value === true ? "" : String(value));
  }
  element.append(...nodes(children));
  return element;
}

export function show(place, ...children) {
  place.replaceChildren(...nodes(children));
}

// Draws a place anew; what had the focus there has it afterwards, or the list around it where it has gone.
export function redrawn(place, ...children) {
  const held = place.contains(document.activeElement) ? document.activeElement : null;
  const href = held?.getAttribute("href");
  const label = held?.getAttribute("aria-label");
  const same = held?.id ? `#${CSS.escape(held.id)}` : href ? `[href="${CSS.escape(href)}"]` : label ? `[aria-label="${CSS.escape(label)}"]` : "";
  show(place, ...children);
  if (same) (place.querySelector(same) ?? place.querySelector("[tabindex]"))?.focus({ preventScroll: true });
}

// Disables buttons while an answer is awaited. The function that it returns gives the focus back, which a disabled one loses.
export function busy(...buttons) {
  const held = buttons.find((one) => one === document.activeElement);
  for (const one of buttons) one.disabled = true;
  return (...enabled) => {
    for (const one of enabled) one.disabled = false;
    const next = held?.disabled ? enabled[0] : held;
    if (document.activeElement === document.body) next?.focus({ preventScroll: true });
  };
}

// A cell; in one with a long word, which may be a name, that word breaks where the screen is narrow.
function cellOf(content) {
  const cell = h("td", {}, content ?? "");
  if (/\S{25}/.test(cell.textContent)) cell.className = "long";
  return cell;
}

export function table(caption, heads, rows) {
  if (!rows.length) return h("p", { class: "quiet" }, `${caption}: none.`);
  return h("div", { class: "scroll", tabindex: 0, role: "region", "aria-label": caption },
    h("table", {},
      h("caption", {}, caption),
      h("thead", {}, h("tr", {}, heads.map((head) => (head ? h("th", { scope: "col" }, head) : h("td", {}))))),
      h("tbody", {}, rows.map((cells) => h("tr", {}, cells.map(cellOf))))));
}

export function field(label, input, hint = "") {
  return h("label", { class: "field" }, h("span", {}, label), input, hint && h("small", {}, hint));
}

// A form whose button waits for the answer; what goes wrong stands below it.
export function form(button, fields, act, kind = "") {
  const told = h("div", { role: "alert" });
  const send = h("button", { type: "submit", class: kind }, button);
  const submit = async (event) => {
    event.preventDefault();
    const ready = busy(send);
    show(told);
    try {
      const done = await act(told);
      if (done) show(told, h("p", { class: "good" }, done));
    } catch (problem) {
      show(told, trouble(problem));
    } finally {
      ready(send);
    }
  };
  return h("form", { onsubmit: submit }, fields, h("div", { class: "buttons" }, send), told);
}

// A handler that does something and then draws anew, whatever came of it; what goes wrong stands in `place`.
export function tried(place, act, draw = async () => null) {
  return async (...given) => {
    show(place);
    let wrong = null;
    try {
      await act(...given);
    } catch (problem) {
      wrong = problem;
    }
    await draw().catch((problem) => { wrong ??= problem; });
    if (!wrong) return;
    show(place, trouble(wrong));
    place.scrollIntoView({ block: "nearest" });
  };
}

// A button that copies a text; where the browser does not allow it, the text can still be marked.
export function copied(text) {
  const button = h("button", { type: "button", onclick: () => navigator.clipboard.writeText(text).then(() => show(button, "Copied"), () => show(button, "Mark the text and copy it")) }, "Copy");
  return button;
}

export function trouble(problem) {
  if (!problem.detail) console.warn(problem);
  const hint = problem.hint ? h("p", { class: "quiet" }, problem.hint) : null;
  return h("div", { class: "trouble" }, h("p", {}, problem.detail ?? String(problem.message ?? problem)), hint);
}

// Opens the overview once an answer has come, unless the reader has gone elsewhere since: the page itself is told of that
// only after the address has changed.
export function onwards(element) {
  const here = location.hash;
  return () => { if (element.isConnected && location.hash === here) location.hash = "#/overview"; };
}
