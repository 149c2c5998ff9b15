// The search box in the header, which finds sites, servers, roles, jobs, secrets and keys by name.

import { ADMIN, CFG, get, pages } from "./api.js";
import { closedPages, textInput } from "./components.js";
import { h, show } from "./dom.js";
import { KV, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { isJob, loadRoles } from "./role_rows.js";
import { compareNames } from "./table.js";
import { count } from "./words.js";

const RESULTS = 12;
const TYPING_MS = 150; // the pause after which the coordinator is asked for keys
const NO_KEYS = { entries: [], total: 0, isComplete: true };

// Returns every object that the account may see as [kind, name, page]. A list that fails does not hide the others.
async function loadIndex() {
  const servers = [];
  const lists = await Promise.allSettled([
    closedPages.has("server") ? [] : pages(`${CFG}/servers`, {}, "servers", (page) => servers.push(...page))
      .then(() => servers.flatMap(({ server, site }) => [["server", server, "server"], ...(site ? [["site", site, "site"]] : [])])),
    closedPages.has("role") ? [] : loadRoles({}).then((roles) => roles.map((role) => [isJob(role) ? "job" : "role", role.role, "role"])),
    closedPages.has("secret") ? [] : get(`${ADMIN}/secrets`).then(({ secrets }) => secrets.map(({ name }) => ["secret", name, "secret"])),
  ]);
  const entries = [...new Map(lists.flatMap(({ value = [] }) => value).map((entry) => [String(entry), entry])).values()];
  return { entries, isComplete: lists.every(({ reason }) => !reason || reason.code === "not_allowed") };
}

// There are too many keys to load them all, so the coordinator searches them.
async function findKeys(text) {
  const words = text.split(/\s+/);
  try {
    const { keys, total } = await get(`${KV}/search`, { text: words.filter((word) => word.toLowerCase() !== "key").join(" ") || text });
    return { entries: keys.map((key) => ["key", text.includes("/kv/") ? key : shortName(key), "key"]), total, isComplete: true };
  } catch {
    return { ...NO_KEYS, isComplete: false };
  }
}

// Exact names come first, then names that start with the text, and then shorter names.
function matches(entries, text) {
  const words = text.toLowerCase().split(/\s+/);
  const rank = ([, name]) => (name.toLowerCase() === words[0] ? 0 : name.toLowerCase().startsWith(words[0]) ? 1 : 2);
  return entries.filter(([kind, name]) => words.every((word) => name.toLowerCase().includes(word) || (words.length > 1 && kind === word)))
    .sort((a, b) => rank(a) - rank(b) || a[1].length - b[1].length || compareNames(a[1], b[1])).slice(0, RESULTS);
}

export function searchBox() {
  const input = textInput({ id: "find", role: "combobox", placeholder: "Find  /", "aria-label": "Find anything", "aria-expanded": "false", "aria-controls": "found", "aria-autocomplete": "list", "aria-keyshortcuts": "/ Control+K" });
  const [list, note] = [h("ul", { id: "found", role: "listbox", "aria-label": "Results" }), h("p", { class: "quiet" })];
  const popup = h("div", { hidden: true, onmousedown: (event) => event.preventDefault() }, list, note);
  let [index, loading, found, current] = [null, null, [], 0];
  let [keys, keySearch] = [NO_KEYS, null]; // `keySearch` is null unless a search is in progress

  const open = ([, name, page]) => {
    input.blur();
    location.hash = `#/${page}/${encodeURIComponent(name)}`;
  };
  const draw = () => {
    const text = input.value.trim();
    const chosen = current > 0 && String(found[current]); // late results must not move the user's choice
    found = text && index ? matches([...index.entries, ...keys.entries], text) : [];
    current = Math.max(0, found.findIndex((entry) => String(entry) === chosen));
    const moreKeys = keys.total - found.filter(([kind]) => kind === "key").length;
    show(list, found.map((entry, number) => h("li", { id: `found-${number}`, role: "option", "aria-selected": String(number === current), onclick: () => open(entry) }, visible(entry[1]), h("small", {}, entry[0]))));
    show(note, !index || keySearch ? "Searching…" : !index.isComplete || !keys.isComplete ? "Some lists could not be loaded."
      : moreKeys > 0 ? `${count(moreKeys, "more key")} with such a name. Type more of the name.` : !found.length && "Nothing has such a name.");
    [popup.hidden, list.hidden, note.hidden] = [!text, !found.length, !note.hasChildNodes()];
    input.setAttribute("aria-expanded", String(found.length > 0));
    input.setAttribute("aria-activedescendant", found.length ? `found-${current}` : "");
  };
  const textChanged = () => {
    const text = input.value.trim();
    const search = text && !closedPages.has("key") && new Promise((resolve) => setTimeout(resolve, TYPING_MS)).then(async () => {
      const result = search === keySearch && await findKeys(text);
      if (search !== keySearch) return;
      [keys, keySearch] = [result, null];
      draw();
    });
    [keys, keySearch, current] = [search ? keys : NO_KEYS, search || null, 0];
    draw();
  };
  input.addEventListener("focus", () => { loading = loadIndex().then((loaded) => { index = loaded; draw(); }); });
  input.addEventListener("blur", () => { input.value = ""; textChanged(); });
  input.addEventListener("input", textChanged);
  input.addEventListener("keydown", async (event) => {
    if (event.key === "Escape") input.blur();
    if (event.key === "Enter" && !found.length) await Promise.all([loading, keySearch]);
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
