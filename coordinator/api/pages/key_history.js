// The history of a key with the differences between its values, and the recent changes in a folder.

import { get } from "./api.js";
import { buttons, card, empty, onDemand, withCode } from "./components.js";
import { h } from "./dom.js";
import { KV, keyAddress, readChange, shortName } from "./key_store.js";
import { valueDifference, visible } from "./key_values.js";
import { endingOf, isOpen } from "./staged_change.js";
import { table } from "./table.js";
import { listing, time } from "./words.js";

const RECENT = 50;
const ACTIONS = { put: "Set", delete: "Deleted", expire: "Expired", gap: "Changes may be missing here", schema: "Changed the schema", sections: "Changed the values by site" };
const action = ({ type, sections }) => (sections?.length ? `Changed ${visible(listing(sections.map((one) => one.selector)))}` : ACTIONS[type] ?? type);
const turnOn = () => withCode("To keep a history, give the folder a schema with `tiercast kv apply --schema`, or run `tiercast kv configure PREFIX --history`.");

const readPage = (query) => get(`${KV}/history`, query);

export async function readHistory(key) {
  const history = await readPage({ key });
  for (let page = history; page.next;) {
    page = await readPage({ key, after: page.next });
    history.entries.push(...page.entries);
  }
  return history;
}

export async function isRestorable(key) {
  const { recorded, entries } = await readPage({ key, limit: 1 });
  return recorded && entries.length > 0;
}

function description({ type, account, time: seconds, revision }) {
  const hasAuthor = type === "put" || type === "delete";
  return h("div", {}, h("strong", { class: type === "gap" && "warn" }, ACTIONS[type] ?? type, account && [" by ", h("bdi", {}, account)]), hasAuthor && !account && " by an unknown account", " ",
    h("small", {}, seconds ? time(seconds) : type !== "gap" && "Time unknown", revision > 0 && ` · store revision ${revision}`));
}

// `item` is the current key or null. `revert` returns the click handler for an entry, and is null for a reader.
export function historyCard(history, item, revert, showsValues) {
  const { recorded, entries } = history;
  if (!entries.length) return card("History", recorded ? empty("No changes are recorded", "The keys of locks, elections and registered programs have no history.") : empty("This key has no history", turnOn()));
  return card("History", !recorded && h("p", { class: "warn" }, "New changes of this key are not recorded. ", turnOn()),
    h("ol", { class: "changes", "aria-label": "Changes, newest first" }, entries.map((entry, index) => {
      const [isPut, earlier] = [entry.type === "put", entries[index + 1]];
      const isCurrent = isPut && entry.revision === item?.mod_revision;
      return h("li", {}, h("header", {}, description(entry), isCurrent ? h("span", { class: "state good" }, "current")
        : isPut && revert && buttons(h("button", { "aria-label": `Revert to this value of revision ${entry.revision}`, onclick: revert(entry) }, "Revert to this value"))),
      isPut && showsValues && valueDifference(earlier?.type === "put" ? earlier : null, entry));
    })));
}

// The history lacks the changes that ended before they were written, although their pilots have used the values.
async function withdrawnChanges(prefix) {
  const last = await readChange(prefix);
  const changes = last ? [last, ...last.earlier].filter((one) => !isOpen(one) && one.reach?.site_count > 0 && !one.reach.is_in_folder) : [];
  return changes.flatMap((change) => {
    const { keys, key_count: total, sites, site_count: siteCount } = change.reach;
    const own = keys.map((name) => last.prefix + name).filter((key) => key.startsWith(prefix));
    const links = own.map((key, index) => [index > 0 && ", ", h("a", { href: keyAddress(key) }, visible(shortName(key)))]);
    const what = h("span", { class: "warn" }, `Tried at ${listing(sites, siteCount)}, and ${endingOf(change)}`, h("small", { class: "values" }, visible(change.cause)));
    return keys.length && !own.length && total === keys.length ? [] : [{ at: change.ended, cells: [own.length ? [links, total > keys.length && " and others"] : visible(shortName(last.prefix)), what, change.author, time(change.ended)] }];
  });
}

// Leads to the keys that no longer exist, too. It displays no values.
export function recentChanges(prefix) {
  return card("", onDemand("Recent changes", async () => {
    const [history, withdrawn] = await Promise.all([readPage({ key: prefix, prefix: true, limit: RECENT }), withdrawnChanges(prefix)]);
    const name = ({ key, encoding, type }) => {
      if (type === "schema" || type === "sections") return visible(shortName(key));
      const text = encoding ? textKey(key) : key;
      return text === null ? `${key} (base64)` : h("a", { href: keyAddress(text) }, visible(shortName(text)));
    };
    const takeSince = (seconds) => withdrawn.splice(0, withdrawn.filter(({ at }) => at >= seconds).length).map(({ cells }) => cells);
    const rows = history.entries.flatMap((entry) => [...takeSince(entry.time || 0), [name(entry), action(entry), entry.account, time(entry.time)]]);
    return [table("Recent changes", ["Key", "Change", "Account", "Time"], [...rows, ...takeSince(0)],
      history.recorded ? empty("No changes are recorded") : empty("These keys have no history", turnOn())),
    history.next && h("p", { class: "quiet" }, "Older changes are listed on the page of each key.")];
  }));
}

// A binary value makes its key base64 as well. Returns null if the key itself is not text.
function textKey(encoded) {
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(Uint8Array.from(atob(encoded), (character) => character.charCodeAt(0)));
  } catch {
    return null;
  }
}
