// Says that a revision is prepared, and tells an author that somebody else has discarded their prepared revision.

import { CFG, get } from "./api.js";
import { banner, linkButton } from "./components.js";
import { h, poll, refresh } from "./dom.js";
import { mayAdminister } from "./rights.js";

const RELOAD_MS = 5000; // no event announces a prepared revision
const REVISIONS = 20;

const subject = ({ version, message }) => `revision ${version[1]}${message && ` (${message})`}`;

// The browser remembers the last notices that each account has dismissed.
function dismissals({ cluster, domain, name }) {
  const setting = `tiercast.dismissed ${cluster} ${domain}/${name}`;
  let numbers = [];
  try {
    numbers = JSON.parse(localStorage.getItem(setting)) ?? [];
  } catch { /* without storage, a notice returns with the page */ }
  const add = (revision) => {
    numbers = [revision, ...numbers].slice(0, REVISIONS);
    try {
      localStorage.setItem(setting, JSON.stringify(numbers));
    } catch { /* as above */ }
  };
  return { has: (revision) => numbers.includes(revision), add };
}

// `edit(revision)` loads a revision into the editor. Only a page with an editor says that a revision is prepared.
export function preparedNotices(who, edit = null) {
  const [element, dismissed] = [h("div", { role: "status" }), dismissals(who)];
  if (!who.central || !mayAdminister(who, "cfg")) return { element, stop: () => null };
  let revisions = [];
  const editButton = ({ version: [, number] }) => edit && h("button", { onclick: () => edit(number) }, `Edit revision ${number}`);
  function draw() {
    const prepared = edit && revisions.find(({ state, outcome }) => state === "prepared" && !outcome);
    const discarded = revisions.filter(({ version, author, discarded_by: other }) => other && author === who.name && !dismissed.has(version[1]));
    refresh(element,
      prepared && banner("busy", `The ${subject(prepared)} by ${prepared.author} is prepared, but not active`, ["Any other document that is prepared or applied replaces it."],
        editButton(prepared), linkButton("Review and activate", "#/rollout")),
      discarded.map((lost) => banner("warn", `${lost.discarded_by} has ${lost.replaced ? "replaced" : "withdrawn"} your prepared ${subject(lost)}`, ["No server has run it. The history keeps its document."],
        editButton(lost) || linkButton("Show the revision", `#/revision/${lost.version[1]}`), h("button", { onclick: () => { dismissed.add(lost.version[1]); draw(); } }, "Dismiss"))));
  }
  const load = async () => {
    ({ revisions } = await get(`${CFG}/revisions`, { limit: REVISIONS }).catch(() => ({ revisions }))); // the page reports an outage
    draw();
  };
  load();
  return { element, stop: poll(load, () => RELOAD_MS) };
}
