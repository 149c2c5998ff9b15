// The search box in the header, which finds sites, servers, roles, jobs and secrets by name.

import { ADMIN, CFG, get, pages } from "./api.js";
import { textInput } from "./components.js";
import { h, show } from "./dom.js";
import { isJob, loadRoles } from "./role_rows.js";
import { compareNames } from "./table.js";

const RESULTS = 12;

// Returns every object that the account may see as [kind, name, page]. A list that fails does not hide the others.
async function loadIndex(who) {
  const servers = [];
  const lists = await Promise.allSettled([
    pages(`${CFG}/servers`, {}, "servers", (page) => servers.push(...page))
      .then(() => servers.flatMap(({ server, site }) => [["server", server, "server"], ...(site ? [["site", site, "site"]] : [])])),
    loadRoles({}).then((roles) => roles.map((role) => [isJob(role) ? "job" : "role", role.role, "role"])),
    who.central ? get(`${ADMIN}/secrets`).then(({ secrets }) => secrets.map(({ name }) => ["secret", name, "secret"])) : [],
  ]);
  const entries = [...new Map(lists.flatMap(({ value = [] }) => value).map((entry) => [String(entry), entry])).values()];
  return { entries, isComplete: lists.every(({ reason }) => !reason || reason.code === "not_allowed") };
}

// Exact names come first, then names that start with the text, and then shorter names.
function matches(entries, text) {
  const words = text.toLowerCase().split(/\s+/);
  const rank = ([, name]) => (name.toLowerCase() === words[0] ? 0 : name.toLowerCase().startsWith(words[0]) ? 1 : 2);
  return entries.filter(([kind, name]) => words.every((word) => name.toLowerCase().includes(word) || (words.length > 1 && kind === word)))
    .sort((a, b) => rank(a) - rank(b) || a[1].length - b[1].length || compareNames(a[1], b[1])).slice(0, RESULTS);
}

export function searchBox(who) {
  const input = textInput({ id: "find", role: "combobox", placeholder: "Find  /", "aria-label": "Find anything", "aria-expanded": "false", "aria-controls": "found", "aria-autocomplete": "list", "aria-keyshortcuts": "/ Control+K" });
  const [list, note] = [h("ul", { id: "found", role: "listbox", "aria-label": "Results" }), h("p", { class: "quiet" })];
  const popup = h("div", { hidden: true, onmousedown: (event) => event.preventDefault() }, list, note);
  let [index, loading, found, current] = [null, null, [], 0];

  const open = ([, name, page]) => {
    input.blur();
    location.hash = `#/${page}/${encodeURIComponent(name)}`;
  };
  const draw = () => {
    const text = input.value.trim();
    found = text && index ? matches(index.entries, text) : [];
    current = Math.min(current, Math.max(0, found.length - 1));
    show(list, found.map((entry, number) => h("li", { id: `found-${number}`, role: "option", "aria-selected": String(number === current), onclick: () => open(entry) }, entry[1], h("small", {}, entry[0]))));
    show(note, !index ? "Searching…" : !index.isComplete ? "Some lists could not be loaded." : !found.length && "Nothing has such a name.");
    [popup.hidden, list.hidden, note.hidden] = [!text, !found.length, !note.hasChildNodes()];
    input.setAttribute("aria-expanded", String(found.length > 0));
    input.setAttribute("aria-activedescendant", found.length ? `found-${current}` : "");
  };
  input.addEventListener("focus", () => { loading = loadIndex(who).then((loaded) => { index = loaded; draw(); }); });
  input.addEventListener("blur", () => { input.value = ""; draw(); });
  input.addEventListener("input", () => { current = 0; draw(); });
  input.addEventListener("keydown", async (event) => {
    if (event.key === "Escape") input.blur();
    if (event.key === "Enter" && !found.length) await loading;
    if (event.key === "Enter" && found.length) open(found[current]);
    if (!["ArrowDown", "ArrowUp"].includes(event.key) || !found.length) return;
    event.preventDefault();
    current = (current + (event.key === "ArrowDown" ? 1 : found.length - 1)) % found.length;
    draw();
  });
  return h("div", { class: "find", role: "search" }, input, popup);
}

addEventListener("keydown", (event) => {
  const isTyping = event.target.closest?.("input:not([type=checkbox]), textarea, select, [contenteditable]");
  const hasModifier = event.ctrlKey || event.metaKey;
  const input = document.getElementById("find");
  if (!input || event.defaultPrevented || !(hasModifier ? event.key === "k" : event.key === "/" && !isTyping)) return;
  event.preventDefault();
  input.focus();
});
