// Follows a role's log, with search, colours, the previous run and download.

import { coloured } from "./ansi.js";
import { get } from "./api.js";
import { buttons, card, filters, select, textInput, tried, trouble } from "./components.js";
import { download, h, poll, refresh, show } from "./dom.js";
import { withoutEscapes } from "./escapes.js";
import { count, time } from "./words.js";

const LINES = 2000; // kept on the page
const ALL_LINES = 10 ** 9;
const POLL_MS = 1000; // a long poll would occupy one of the browser's six connections for each open tab
const PERMANENT = new Set(["not_found", "refused", "not_allowed"]);

export function logCard(name, path) {
  const search = textInput({ type: "search" });
  const run = select([["", "All runs"], ["previous", "Previous run"]]);
  const text = h("pre", { class: "log", tabindex: 0, role: "log", "aria-label": `Log of ${name}`, "aria-live": "off" });
  const [status, failure, alert] = [h("p", { class: "quiet" }, "Loading…"), h("div", {}), h("div", { role: "alert" })];
  let cursor = null; // replaced when the user selects another run, which discards the responses for the old one

  const filter = () => {
    const wanted = search.value.toLowerCase();
    const lines = [...text.children];
    for (const line of lines) line.hidden = !line.lastChild.textContent.toLowerCase().includes(wanted);
    const matches = wanted && `${lines.filter((line) => !line.hidden).length} of `;
    show(status, lines.length ? `${matches}${count(lines.length, "line")}` : "No output");
  };
  const load = async () => {
    const own = cursor;
    if (own.ended || own.loading) return;
    own.loading = true;
    try {
      const page = await get(path, { previous: own.previous || "", ...(own.after ? { after: own.after, follow: !own.previous } : { tail: LINES / 2 }) });
      if (own !== cursor) return;
      const isAtEnd = text.scrollTop + text.clientHeight >= text.scrollHeight - 8;
      if (page.lost && text.hasChildNodes()) text.append(h("span", {}, h("span", { class: "warn" }, "[Log rotation deleted some lines before they could be read.]")));
      text.append(...page.lines.slice(-LINES).map((line) => h("span", {}, time(line.at), h("span", {}, coloured(line.text), "\n"))));
      while (text.childElementCount > LINES) text.firstChild.remove();
      if (page.lines.length || !own.after) filter();
      if (isAtEnd) text.scrollTop = text.scrollHeight;
      Object.assign(own, { after: page.next, ended: own.previous && !page.more });
      show(failure);
    } catch (problem) {
      if (own !== cursor) return;
      own.ended = PERMANENT.has(problem.code);
      show(status);
      refresh(failure, trouble(problem));
    } finally {
      own.loading = false;
      text.hidden = !text.hasChildNodes() && failure.hasChildNodes();
    }
  };
  const restart = () => {
    cursor = { previous: Boolean(run.value), after: "" };
    show(text);
    load();
  };
  // A failure is outdated once the role's state has changed. A request from before may hang, so it is abandoned.
  const retry = () => {
    show(alert);
    if (!failure.hasChildNodes()) return;
    cursor = { previous: cursor.previous, after: cursor.after };
    show(failure);
    load();
  };
  const save = tried(alert, async () => {
    const [previous, lines] = [Boolean(run.value) || "", []];
    for (let page = { more: true }; page.more;) {
      page = await get(path, { previous, ...(page.next ? { after: page.next } : { tail: ALL_LINES }) });
      for (const line of page.lines) lines.push(`${line.at ? `${new Date(line.at * 1000).toISOString()} ` : ""}${withoutEscapes(line.text)}\n`);
    }
    download(`${name}${previous && "-previous"}.log`, lines.join(""));
  });
  search.addEventListener("input", filter);
  run.addEventListener("change", restart);
  restart();
  return {
    element: card(["Log", buttons(h("button", { onclick: save }, "Download"))], filters([["Search", search], ["Show", run]], status), alert, failure, text),
    retry,
    stop: poll(load, () => POLL_MS),
  };
}
