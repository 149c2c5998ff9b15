// The History page, which lists and compares revisions, and the page of one revision.

import { CFG, get, send } from "./api.js";
import { buttons, card, empty, facts, form, heading, keepCurrent, link, loading, onDemand, tried, trouble } from "./components.js";
import { agreed } from "./confirm.js";
import { difference, planDetails } from "./difference.js";
import { changeDetector, h, redrawn, refresh, show, toRollout } from "./dom.js";
import { loadEditor } from "./editor.js";
import { startChoice } from "./forecast.js";
import { mayAdminister } from "./rights.js";
import { table } from "./table.js";
import { badge, duration, outcomeBadge, time } from "./words.js";

// A superseded revision shows only the outcome of its rollout, if the rollout had one.
function stateOf({ state, outcome, continues_in: staged, activated_as: active, outcome_of: other, replaced, discarded_by: account }) {
  if (account) return [badge(state), h("small", {}, `${replaced ? " replaced" : ""} by ${account}`)];
  if (replaced && outcome === "aborted") return [badge(state), h("small", {}, " replaced")];
  if (staged || active) return [badge("superseded"), h("small", {}, ` continues in revision ${staged || active}`)];
  if (other && ["aborted", "reverted"].includes(outcome)) return [badge(state), h("small", {}, ` revision ${other} ${outcome}`)];
  if (state === "superseded") return badge(outcome && outcome !== "running" ? outcome : state);
  return [badge(state), outcome && [" ", outcomeBadge(outcome)]];
}

async function comparison(old, fresh) {
  const result = await send("POST", `${CFG}/diff`, { old: { revision: old }, new: { revision: fresh } }).catch((problem) => problem);
  return card(`Changes from revision ${old} to ${fresh}`, result instanceof Error ? trouble(result) : difference(result.difference, result.text));
}

export async function history(main, { who, query: filters }) {
  const application = filters.get("application");
  const mayCompare = who.role !== "viewer";
  const [list, result] = [h("div", {}), h("div", { "aria-live": "polite" })];
  const hasChanged = changeDetector();
  let [revisions, next, picked] = [[], 0, []];

  const pick = async (number, isChecked) => {
    const own = (picked = isChecked ? [...picked, number].slice(-2) : picked.filter((other) => other !== number));
    for (const box of list.querySelectorAll("input")) box.checked = picked.includes(Number(box.value));
    const content = picked.length === 2 && await comparison(...picked.toSorted((a, b) => a - b));
    if (own !== picked) return;
    show(result, content);
    if (content) result.scrollIntoView({ block: "nearest" });
  };
  const row = (entry) => {
    const [, number] = entry.version;
    const box = h("input", { type: "checkbox", value: number, checked: picked.includes(number), "aria-label": `Compare revision ${number}`, onchange: () => pick(number, box.checked) });
    return [[mayCompare && box, " ", link("revision", number, `Revision ${number}`), entry.applications?.length > 0 && h("small", {}, ` ${entry.applications.join(", ")}`)], stateOf(entry), time(entry.issued), entry.author, entry.message, entry.changed];
  };
  async function load(before = 0) {
    const query = { before, limit: 50, ...(application && { application }) };
    // With server=*, each revision has a summary. The plain request may be cached during an outage.
    const page = await get(`${CFG}/revisions`, { ...query, server: "*" }).catch(() => get(`${CFG}/revisions`, query));
    const [newest, oldest] = [before ? before - 1 : Infinity, page.revisions.at(-1)?.version[1] ?? 0];
    const older = page.next ? revisions.filter(({ version }) => version[1] < oldest) : [];
    revisions = [...revisions.filter(({ version }) => version[1] > newest), ...page.revisions, ...older];
    if (!older.length) next = page.next;
    if (!hasChanged([revisions, next])) return;
    redrawn(list, table("Revisions", ["Revision", "State", "Created", "Author", "Message", "Changes"], revisions.map(row), empty("There are no revisions yet")),
      buttons(next > 0 && h("button", { onclick: tried(result, () => load(next)) }, "Load older revisions")));
  }
  await load();
  show(main, heading(application ? `History of ${application}` : "History", { about: mayCompare && "Select two revisions to compare them." }), result, card("", list));
  return keepCurrent(main, load);
}

async function timing(number) {
  const trace = await get(`${CFG}/rollouts/${number}/trace`);
  return [h("p", {}, `The last acknowledgement arrived ${duration(trace.total_ms)} after the request.`),
    h("h3", {}, "Critical path"), table("Critical path", ["Name", "Tier", "Step", "Duration"], trace.critical.map((step) => [step.name, step.tier, step.what, duration(step.took_ms)])),
    h("h3", {}, "Sites, slowest first"), table("Sites", ["Site", "Ready", "First", "Last", "Slowest server"], trace.sites.map((site) =>
      [site.site, `${site.ready} of ${site.servers}`, duration(site.first_ms), duration(site.last_ms), link("server", site.slowest)]))];
}

const planRollback = (number, options) => send("POST", `${CFG}/plan`, { source: { revision: number }, ...options, rollback: true });

function rollback(number) {
  const preview = h("div", {});
  const offerPreview = () => show(preview, onDemand("Preview the changes", async () => planDetails(await planRollback(number, start.values()))));
  const start = startChoice("plain", offerPreview, { isRollback: true });
  const element = form(`Roll back to revision ${number}`, [], async () => {
    const options = start.values();
    const fields = await agreed(await planRollback(number, options), { button: "Roll back", what: `All servers return to the configuration of revision ${number}.`, revision: number });
    if (!fields) return "";
    const leave = toRollout(element);
    const { version } = await send("POST", `${CFG}/rollback`, { to: number, message: `roll back to revision ${number}`, ...options, ...fields });
    leave();
    return `The rollback created revision ${version[1]}.`;
  }, "danger");
  offerPreview();
  return card("Rollback", start.element, preview, element);
}

export async function revision(main, { about: [name = ""], who }) {
  const path = `${CFG}/revisions/${encodeURIComponent(name)}`;
  const [{ revision: entry }, { files }, editor] = await Promise.all([get(path), get(`${path}/document`), loadEditor()]);
  const [, number] = entry.version;
  const editors = files.map((file) => editor(file, { readonly: true }));
  const changes = h("div", {});
  if (entry.parent > 0 && who.role !== "viewer") {
    show(changes, loading());
    comparison(entry.parent, number).then((content) => show(changes, content));
  }
  const [top, wayBack] = [h("div", {}), h("div", {}, mayAdminister(who, "cfg") && rollback(number))];
  const draw = (current) => {
    refresh(top, heading(`Revision ${number}`, { trail: [["History", "#/history"]], state: stateOf(current), about: current.message }));
    wayBack.hidden = current.state === "active";
  };
  draw(entry);
  show(main, top,
    card("Details", facts([["Created", time(entry.issued)], ["Author", entry.author], ["Began as", entry.first_revision > 0 && `Revision ${entry.first_revision}`],
      ["Became active as", entry.activated_as > 0 && link("revision", entry.activated_as, `Revision ${entry.activated_as}`)], ["Replaced", entry.parent > 0 && link("revision", entry.parent, `Revision ${entry.parent}`)], ["Digest", h("code", { title: entry.digest }, entry.digest.slice(0, 12))]]),
      onDemand("Timing of the rollout", () => timing(number))),
    changes, wayBack, card("Document", editors.map(({ element }) => element)));
  const stopReloading = keepCurrent(main, async () => draw((await get(`${CFG}/revisions/${number}`)).revision));
  return () => { stopReloading(); editors.forEach(({ close }) => close()); };
}
