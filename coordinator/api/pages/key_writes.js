// Writes keys as `tiercast kv put` does, and shows what becomes of each write until the programs have answered.

import { UNKNOWN_OUTCOME, get } from "./api.js";
import { banner, trouble } from "./components.js";
import { h, refresh, show } from "./dom.js";
import { isAwaited, pauseMs } from "./folder_state.js";
import { KV, browse, readChange, shortName, submitWrite } from "./key_store.js";
import { visible } from "./key_values.js";
import { details, total } from "./settings_readers.js";
import { abortButton, abortChange, changePicture, isOpen, isWatched, sentence } from "./staged_change.js";
import { OUTAGE } from "./tables.js";
import { guardEdits } from "./unsaved.js";
import { count, listing } from "./words.js";

const [FOLLOW_MS, WATCH_MS] = [500, 2000];
const UNFINISHED = ["busy", "collecting", "unknown"]; // the outcomes after which a write is sent again
const REASONS = 3;
const UNREAD = "but the change has no effect on any reporting program";
const WRITTEN = ["passed", "untried", "rejected", "stuck"]; // the states of a change whose values are in the folder
const deniedKeys = new Set(); // whose whole folder the user may not read; each denial is an entry of the audit log
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

export function urgentChoice() {
  const input = h("input", { type: "checkbox" });
  return { input, element: h("label", { class: "choice" }, input, " Urgent", h("small", {}, " Writes at once, without trying the value first, and never goes back.")) };
}

// Resolves to the sites that do not use the key's base value, or to null if they are not known.
async function overridingSites(key, schema) {
  if (!schema?.has_sections) return [];
  const found = !deniedKeys.has(key) && await get(`${KV}/sites`, { key }).catch(({ code }) => { if (code === "not_allowed") deniedKeys.add(key); });
  return found ? [...new Set(found.differences.filter((one) => one.key === key && one.section !== "staged").flatMap((one) => one.sites))].sort() : null;
}

const overriders = (sites) => `${listing(sites, sites.length, 20)}, which ${sites.length === 1 ? "overrides" : "override"} it`;

// Resolves to the words that say whom a change of the key's base value reaches.
export async function whomItReaches(key, schema) {
  const [everybody, sites] = ["for every program that uses it", await overridingSites(key, schema)];
  if (!sites) return `${everybody}, except at any sites that override it`;
  return sites.length ? `${everybody}, except at ${overriders(sites)}` : everybody;
}

// Says how many of the current programs have got the value. A program at one of the `overriding` sites has not.
function acceptance({ current, readers }, overriding) {
  const listed = readers.filter(({ state }) => state === "current");
  if (!overriding || (overriding.length > 0 && listed.length < current)) return "and no program has rejected the change";
  const number = current - listed.filter(({ server, site }) => server && overriding.includes(site)).length;
  return number ? `and ${count(number, "program")} ${number === 1 ? "has" : "have"} accepted the change` : UNREAD;
}

// `done` says what was written. `wasAwaited` says whether any program had to answer.
function answersBanner(done, listed, { wasAwaited, isUnread, overriding, warnings }) {
  const [refusing, absent] = [["rejected", "callback_failed"], ["failed", "down", "silent", "invalid_site"]].map((states) => total(listed, states));
  const counted = refusing + total(listed, ["current", "waiting"]);
  const gaps = [...warnings, listed.offline_servers?.length > 0 && `Offline, and may not have the change: ${listing(listed.offline_servers)}.`,
    absent > 0 && `Not counted: ${count(absent, "program")} without a current report.`, listed.overflow && "There are too many programs to keep all reports."].filter(Boolean);
  if (refusing) {
    const failures = Map.groupBy(listed.readers.filter(({ state }) => state === "rejected" || state === "callback_failed"), details);
    const reasons = [...failures].slice(0, REASONS).map(([text, group]) => `${listing([...new Set(group.map(({ program, role, host }) => visible(`${program || role} on ${host}`)))])}: ${text}`);
    return banner("bad", `${done}, but ${refusing} of ${count(counted, "program")} ${refusing === 1 ? "has" : "have"} not accepted the folder's values`, [...reasons, "The change stays in the folder until you correct or revert it.", ...gaps]);
  }
  if (isAwaited(listed)) {
    const awaited = listed.waiting ? count(listed.waiting, "program") : listed.waiting_servers?.length ? listing(listed.waiting_servers) : "the list of programs";
    return banner("busy", `${done}, and waits for ${awaited}`, gaps);
  }
  if (listed.current) return banner(gaps.length ? "warn" : "good", `${done}, ${isUnread ? UNREAD : acceptance(listed, overriding)}`, [overriding?.length > 0 && `The value has no effect at ${overriders(overriding)}.`, ...gaps]);
  return gaps.length || wasAwaited ? banner("warn", `${done}, but no program has confirmed the change`, gaps) : banner("good", `${done}.`, ["No program reports on it."]);
}

// Calls `step` until it resolves to true or `place` has left the page. A failed request is reported, and repeated.
async function repeat(place, step, intervalMs = () => FOLLOW_MS) {
  const failure = h("div", {});
  for (; place.isConnected; await sleep(intervalMs())) {
    try {
      if (await step()) break;
      failure.remove();
    } catch (problem) {
      refresh(failure, trouble(problem));
      place.append(failure);
      if (problem.code === "not_allowed") return;
    }
  }
  failure.remove();
}

// `isUnread` says that the coordinator has found no program on which the change has any effect.
async function followAnswers(place, done, { key, value }, { revision, isUnread, warnings }) {
  let [listed, wasAwaited] = [null, false];
  refresh(place, banner("busy", `${done}, and waits for the programs`, warnings));
  await repeat(place, async () => {
    listed = await get(`${KV}/readers`, { prefix: key });
    const { items, schema } = await browse(key, { limit: 1 });
    const [stored, overriding] = [items.find((one) => one.key === key), await overridingSites(key, schema)];
    const isReplaced = value === null ? Boolean(stored) : stored?.mod_revision !== revision; // the answers are then about another value
    wasAwaited ||= listed.waiting > 0;
    refresh(place, isReplaced ? banner("warn", `${done}, but has been changed again since`) : answersBanner(done, listed, { wasAwaited, isUnread, overriding, warnings }));
    return isReplaced || !isAwaited(listed);
  }, () => Math.max(FOLLOW_MS, pauseMs(listed, true)));
}

// Calls `draw` with each state of a change, until it no longer `goesOn`, and resolves to the last one.
async function followChange(place, change, draw, goesOn = ({ state }) => state === "running") {
  draw(change);
  await repeat(place, async () => {
    const [last, { id, prefix }] = [await readChange(change.prefix), change];
    change = { prefix, ...[last, ...last?.earlier ?? []].find((one) => one?.id === id) ?? { id, state: "forgotten", cause: "the coordinator no longer knows its outcome" } };
    draw(change);
    return !goesOn(change);
  }, () => (change.state === "running" ? FOLLOW_MS : WATCH_MS));
  return change;
}

// Sends a write again for as long as it has to wait, or its response is lost. Resolves to the last response, whose
// outcome is one of `UNFINISHED` if the user gives up.
async function submitWhenFree(place, subject, write) {
  const request = crypto.randomUUID();
  for (let isUnsure = false; ;) {
    const found = await submitWrite({ ...write, request }).catch((problem) => {
      if (!UNKNOWN_OUTCOME.has(problem.code) && !(isUnsure && OUTAGE.includes(problem.code))) throw problem;
      return { outcome: "unknown" };
    });
    if (!UNFINISHED.includes(found.outcome)) return found;
    isUnsure = found.outcome === "unknown";
    const waiting = guardEdits(h("div", {}), () => true);
    const draw = (cause, line) => refresh(waiting, banner("busy", `${subject} waits for ${cause}`, [line, `${isUnsure ? "It may have been written" : "Nothing has been written yet"}. Keep this page open.`],
      h("button", { id: "stop-waiting", onclick: () => waiting.remove() }, "Stop waiting")));
    show(place, waiting);
    if (found.running) await followChange(waiting, found.running, ({ author, stage, stages }) => draw(`the change by ${author}`, stages && `That change is in stage ${stage} of ${stages.length}.`));
    else {
      if (isUnsure) draw("the coordinator", "The response was lost, so the page asks again.");
      else draw("the list of programs", "After a restart, their reports are still being collected.");
      await sleep(2 * FOLLOW_MS);
    }
    if (!waiting.isConnected) return found;
    show(place, banner("busy", `${subject} is being sent`));
  }
}

// `reload` reads the page's keys again. If the page lists a folder, `prefix` is that folder, and each outcome names its key.
export function keyWrites(reload, prefix = null) {
  const element = h("div", { role: "status" });
  const followed = new Map(); // the ID of the staged change that a place shows
  const unfinished = new Set();

  async function carryOut(place, write, verb) {
    const name = prefix === null ? "" : ` "${visible(write.key.slice(prefix.length) || shortName(write.key))}"`;
    const [subject, problem] = [`Your change${name && ` of${name}`}`, h("div", {})];
    const readAgain = () => reload().catch((failure) => show(problem, trouble(failure))); // so that the user's next action starts from the new value
    show(place, banner("busy", `${subject} is being sent`));
    const found = await submitWhenFree(place, subject, write);
    if (found.outcome === "conflict") {
      show(place);
      return "conflict";
    }
    if (UNFINISHED.includes(found.outcome)) {
      show(place, banner("warn", `${subject} ${found.outcome === "unknown" ? "may or may not have been saved" : "was not saved"}`, ["You have stopped waiting."]));
      return "dropped";
    }
    write.onAccepted?.();
    const outcome = h("div", {});
    if (isOpen(found.change) || found.outcome === "staged") {
      followed.set(place, found.change.id);
      const abort = (change) => abortChange(change).catch((failure) => show(problem, trouble(failure)));
      show(place, outcome, problem);
      const draw = (one) => refresh(outcome, h("section", { class: "card" }, changePicture(subject, one, abortButton(one, abort))));
      const ended = await followChange(outcome, found.change, (one) => one.state === "running" && draw(one));
      if (place.isConnected) await readAgain();
      const mayGoBack = (one) => isOpen(one) || isWatched(one);
      if (mayGoBack(ended)) followChange(outcome, ended, draw, mayGoBack);
      else draw(ended);
      return WRITTEN.includes(ended.state) ? "saved" : "dropped";
    }
    await readAgain();
    const [done, warnings] = [`The key${name} was ${verb} at store revision ${found.done.revision}`, (found.warnings ?? []).map(sentence)];
    show(place, outcome, problem);
    if (found.done.is_followed === false || write.encoding) show(outcome, banner(warnings.length ? "warn" : "good", `${done}.`, warnings));
    else followAnswers(outcome, done, write, { revision: found.done.revision, isUnread: found.outcome === "unread", warnings });
    return "saved";
  }

  // `write` has the fields of `submitWrite`. Its `onAccepted` is called once the write no longer depends on this page.
  // Resolves to "saved", to "conflict" if the key is no longer at its revision, or to "dropped" if the outcome says why not.
  async function submit(write, verb = "saved") {
    for (const old of [...element.children].filter((one) => !unfinished.has(one))) old.remove();
    const place = h("div", {});
    unfinished.add(place);
    element.append(place);
    const result = carryOut(place, write, verb);
    place.scrollIntoView({ block: "nearest" });
    try {
      return await result;
    } catch (problem) {
      place.remove();
      throw problem;
    } finally {
      unfinished.delete(place);
    }
  }
  return { element, submit, shows: (id) => [...element.children].some((place) => followed.get(place) === id) };
}
