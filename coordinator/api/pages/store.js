// The Overview's card about the store: its keys, its quota and its members.

import { CFG, get } from "./api.js";
import { bar, buttons, card, closedPages, facts, link, linkButton } from "./components.js";
import { h, poll } from "./dom.js";
import { age, badge, count, size } from "./words.js";

const POLL_MS = 5000;
const WARNING_RATIO = 0.9; // at which the coordinator opens a problem

function usage(used, quota, format) {
  const text = `${format(used)} of ${format(quota)}`;
  const percent = Math.min(100, 100 * used / quota);
  return [text, bar(text, [[used > WARNING_RATIO * quota ? "warn" : "busy", percent], ["quiet", 100 - percent]])];
}

function memberRow({ name, state, server, silent_s: seconds, note }) {
  return h("li", {}, server ? link("server", server) : name, " ", state === "unknown" ? h("small", {}, "state not reported") : badge(state),
    state === "silent" && h("small", {}, ` for ${age(seconds)}`), note && h("small", { class: "values" }, note));
}

// `changed` is called after each update.
export function watchStore(changed) {
  let [view, problem] = [null, null];
  const load = async () => {
    [view, problem] = await get(`${CFG}/store`).then((response) => [response, null], (failure) => [null, failure]);
    changed();
  };
  const storeCard = () => {
    if (!view) return problem && problem.code !== "not_found" && card("Store", h("p", { class: "quiet" }, `The state of the store is not known: ${problem.detail}`));
    return card(["Store", view.backend === "etcd" && h("small", {}, "in etcd"), !closedPages.has("keys") && buttons(linkButton("Keys", "#/keys"))],
      facts([[view.history_entries ? "Keys and their history" : "Keys", [usage(view.keys + view.history_entries, view.quota_keys, (number) => number.toLocaleString("en")),
        view.history_entries > 0 && h("small", {}, `${count(view.keys, "key")}, ${count(view.history_entries, "recorded change")}`)]],
      ["Quota", [usage(view.size_bytes, view.quota_bytes, size), view.history_bytes > 0 && h("small", {}, `${size(view.history_bytes)} of history`)]],
      [count(view.members.length, "member"), h("ul", { class: "members", "aria-label": "Members of the store" }, view.members.map(memberRow))]]));
  };
  load();
  return { card: storeCard, stop: poll(load, () => POLL_MS) };
}
