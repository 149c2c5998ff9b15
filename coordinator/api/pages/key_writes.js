// Writes keys as `tiercast kv put` does, and shows what becomes of each write until the programs have answered.

import { get } from "./api.js";
import { banner, trouble } from "./components.js";
import { h, refresh, show } from "./dom.js";
import { isAwaited, pauseMs } from "./folder_state.js";
import { KV, browse, readChange, shortName, submitWrite } from "./key_store.js";
import { visible } from "./key_values.js";
import { details, total } from "./settings_readers.js";
import { abortButton, abortChange, changeBanner, sentence } from "./staged_change.js";
import { guardEdits } from "./unsaved.js";
import { count, listing } from "./words.js";

const FOLLOW_MS = 500;
const REASONS = 3;
const deniedKeys = new Set(); // whose whole folder the user may not read; each denial is an entry of the audit log
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

export function urgentChoice() {
  const input = h("input", { type: "checkbox" });
  return { input, element: h("label", { class: "choice" }, input, " Urgent", h("small", {}, " Writes at once, without trying the value first, and never goes back.")) };
}

// Resolves to the words that say whom a change of the key's base value reaches.
export async function whomItReaches(key, schema) {
  const everybody = "for every program that uses it";
  if (!schema?.has_sections) return everybody;
  const found = !deniedKeys.has(key) && await get(`${KV}/sites`, { key }).catch(({ code }) => { if (code === "not_allowed") deniedKeys.add(key); });
  if (!found) return `${everybody}, except at any sites that override it`;
  const sites = [...new Set(found.differences.filter((one) => one.key === key && one.section !== "staged").flatMap((one) => one.sites))].sort();
  return sites.length ? `${everybody}, except at ${listing(sites, sites.length, 20)}, which ${sites.length === 1 ? "overrides" : "override"} it` : everybody;
}

// `done` says what was written. `wasAwaited` says whether any program had to answer.
function answersBanner(done, listed, wasAwaited, warnings) {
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
  if (listed.current) return banner(gaps.length ? "warn" : "good", `${done}, and ${count(listed.current, "program")} ${listed.current === 1 ? "has" : "have"} accepted the change`, gaps);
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

async function followAnswers(place, done, { key, value }, revision, warnings) {
  let [listed, wasAwaited] = [null, false];
  refresh(place, banner("busy", `${done}, and waits for the programs`, warnings));
  await repeat(place, async () => {
    listed = await get(`${KV}/readers`, { prefix: key });
    const stored = (await browse(key, { limit: 1 })).items.find((one) => one.key === key);
    const isReplaced = value === null ? Boolean(stored) : stored?.mod_revision !== revision; // the answers are then about another value
    wasAwaited ||= listed.waiting > 0;
    refresh(place, isReplaced ? banner("warn", `${done}, but has been changed again since`) : answersBanner(done, listed, wasAwaited, warnings));
    return isReplaced || !isAwaited(listed);
  }, () => Math.max(FOLLOW_MS, pauseMs(listed, true)));
}

// Calls `draw` with each state of a change, and resolves to the last one.
async function followChange(place, change, draw) {
  draw(change);
  await repeat(place, async () => {
    const [last, { id, prefix }] = [await readChange(change.prefix), change];
    change = { prefix, ...[last, ...last?.earlier ?? []].find((one) => one?.id === id) ?? { id, state: "forgotten", cause: "the coordinator no longer knows its outcome" } };
    draw(change);
    return change.state !== "running";
  });
  return change;
}

// Sends a write again for as long as it has to wait. Resolves to the response, or to null if the user gives up.
async function submitWhenFree(place, subject, write) {
  for (;;) {
    const found = await submitWrite(write);
    if (found.outcome !== "busy" && found.outcome !== "collecting") return found;
    const waiting = guardEdits(h("div", {}), () => true);
    const draw = (cause, line) => refresh(waiting, banner("busy", `${subject} waits for ${cause}`, [line, "Nothing has been written yet. Keep this page open."],
      h("button", { id: "stop-waiting", onclick: () => waiting.remove() }, "Stop waiting")));
    show(place, waiting);
    if (found.running) await followChange(waiting, found.running, ({ author, stage, stages }) => draw(`the change by ${author}`, stages && `That change is in stage ${stage} of ${stages.length}.`));
    else {
      draw("the list of programs", "After a restart, their reports are still being collected.");
      await sleep(2 * FOLLOW_MS);
    }
    if (!waiting.isConnected) return null;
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
    if (!found || found.outcome === "conflict") {
      show(place, !found && banner("warn", `${subject} was not saved`, ["You have stopped waiting."]));
      return found ? "conflict" : "dropped";
    }
    write.onAccepted?.();
    const outcome = h("div", {});
    if (found.outcome === "staged") {
      followed.set(place, found.change.id);
      const abort = (change) => abortChange(change).catch((failure) => show(problem, trouble(failure)));
      show(place, outcome, problem);
      const ended = await followChange(outcome, found.change, (one) => one.state === "running" && refresh(outcome, changeBanner(subject, one, abortButton(one, abort))));
      if (place.isConnected) await readAgain();
      show(outcome, changeBanner(subject, ended));
      return ended.state === "passed" ? "saved" : "dropped";
    }
    await readAgain();
    const [done, warnings] = [`The key${name} was ${verb} at store revision ${found.done.revision}`, (found.warnings ?? []).map(sentence)];
    show(place, outcome, problem);
    if (found.done.is_followed === false || write.encoding) show(outcome, banner(warnings.length ? "warn" : "good", `${done}.`, warnings));
    else followAnswers(outcome, done, write, found.done.revision, warnings);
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
