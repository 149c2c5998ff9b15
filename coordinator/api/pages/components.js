// The building blocks that all pages share: headings, cards, banners, lists of facts and forms.

import { forThePages } from "./advice.js";
import { busy, h, poll, refresh, show } from "./dom.js";

const RELOAD_MS = 5000;

export const closedPages = new Set(); // that the account may not open

export const link = (page, name, text = name) => (closedPages.has(page) ? h("span", {}, text) : h("a", { href: `#/${page}/${encodeURIComponent(name)}` }, text));
export const linkButton = (text, href, kind = "") => h("a", { class: `button ${kind}`, href }, text);
export const loading = () => h("p", { class: "quiet" }, "Loading…");

export function buttons(...children) {
  const element = h("div", { class: "buttons" }, children);
  return element.hasChildNodes() && element;
}

// `trail` lists the breadcrumbs above the page as [text, address], and `crumb` is the last one.
export function heading(title, { trail = [], crumb = title, state = null, about = null, actions = [] } = {}) {
  return h("div", { class: "heading" },
    trail.length > 0 && h("nav", { "aria-label": "Breadcrumb" }, trail.map(([text, href]) => [h("a", { href }, text), " / "]), crumb),
    h("h1", {}, title), state, buttons(actions), about && h("p", {}, about));
}

// `title` is a text, or a text followed by the other contents of the card's header.
export function card(title, ...children) {
  const [text, ...beside] = [title].flat();
  return h("section", { class: "card" }, text && h("header", {}, h("h2", {}, text), beside), children);
}

export function banner(tone, title, lines = [], ...actions) {
  return h("div", { class: `banner ${tone}` }, h("div", {}, h("strong", {}, title), lines.filter(Boolean).map((line) => h("p", {}, line))), buttons(actions));
}

export const empty = (title, ...hint) => h("div", { class: "empty" }, h("strong", {}, title), hint.length > 0 && h("p", {}, hint));

// Displays the commands in an API message as code. They are either in backticks or make up the whole message.
export function withCode(text) {
  if (/^tiercast [^`]*$/.test(text)) return ["On the command line: ", h("code", {}, text)];
  return text && forThePages(text).split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

export function trouble(problem) {
  if (!problem.detail) console.warn(problem);
  return banner("bad", withCode(problem.detail ?? String(problem.message ?? problem)), [withCode(problem.hint)]);
}

// Calls `load` periodically, and reports a failure at the top of `main`. Returns the function that stops it.
export function keepCurrent(main, load, intervalMs = () => RELOAD_MS) {
  const failure = h("div", {});
  main.prepend(failure);
  return poll(() => load().then(() => refresh(failure), (problem) => refresh(failure, trouble(problem))), intervalMs);
}

// Lists [label, value] pairs, and omits those without a value.
export function facts(pairs) {
  return h("dl", { class: "facts" }, pairs.filter(([, value]) => value).map(([label, value]) => h("div", {}, h("dt", {}, label), h("dd", {}, value))));
}

// A bar of [tone, number] segments.
// In a `progress` bar, only the finished and the failed segments are filled.
export function bar(label, segments, kind = "") {
  return h("div", { class: `bar ${kind}`.trim(), role: "img", "aria-label": label, title: label }, segments.filter(([, number]) => number > 0).map(([tone, number]) => {
    const segment = h("span", { class: tone });
    segment.style.flexGrow = number;
    return segment;
  }));
}

// A collapsed section whose content is loaded when the user opens it.
export function onDemand(summary, load) {
  const content = h("div", {});
  const toggled = async ({ target }) => {
    if (!target.open) return;
    show(content, loading());
    show(content, await load().catch(trouble));
  };
  return h("details", { ontoggle: toggled }, h("summary", {}, summary), content);
}

export function field(label, input, hint = "") {
  return h("label", { class: "field" }, h("span", {}, label), input, hint && h("small", {}, hint));
}

export const textInput = (properties = {}) => h("input", { spellcheck: "false", autocomplete: "off", autocapitalize: "none", ...properties });

// `options` lists [value, text] pairs.
export const select = (options, chosen = "") => h("select", {}, options.map(([value, text]) => h("option", { value, selected: value === chosen }, text)));

export const filters = (labelled, ...others) => h("div", { class: "filter" }, labelled.map(([label, input]) => h("label", {}, `${label} `, input)), others);

// A form whose button is disabled during the request. `submit` may return a success message; errors appear below the form.
export function form(label, fields, submit, kind = "main") {
  const result = h("div", { role: "alert" });
  const button = h("button", { type: "submit", class: kind }, label);
  const submitted = async (event) => {
    event.preventDefault();
    const enable = busy(button);
    show(result);
    try {
      const message = await submit(result);
      if (message) show(result, banner("good", message));
    } catch (problem) {
      show(result, trouble(problem));
    } finally {
      enable(button);
    }
  };
  return h("form", { onsubmit: submitted }, fields, buttons(button), result);
}

// Returns a handler that runs `act` and then `draw`, even if `act` fails. An error appears in `alert`.
export function tried(alert, act, draw = async () => null) {
  return async (...parameters) => {
    show(alert);
    let failure = null;
    try {
      await act(...parameters);
    } catch (problem) {
      failure = problem;
    }
    await draw().catch((problem) => { failure ??= problem; });
    if (!failure) return;
    show(alert, trouble(failure));
    alert.scrollIntoView({ block: "nearest" });
  };
}

// A text with a button that copies it.
export function copyable(text) {
  const copy = () => navigator.clipboard.writeText(text).then(() => show(button, "Copied"), () => show(button, "Select the text to copy it"));
  const button = h("button", { type: "button", onclick: copy }, "Copy");
  return [h("pre", { class: "wrapped", tabindex: 0 }, text), button];
}
