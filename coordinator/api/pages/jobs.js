// The Jobs page: each job's last and next run. Operators can run one job, or all jobs that match the filters.

import { CFG, pages } from "./api.js";
import { buttons, card, empty, filters, heading, link, select, textInput, tried, trouble } from "./components.js";
import { confirmed } from "./confirm.js";
import { h, keepInAddress, poll, refresh, show } from "./dom.js";
import { cancelQueued } from "./job_history.js";
import { jobRuns } from "./job_runs.js";
import { mayOperate } from "./rights.js";
import { sortableTable } from "./table.js";
import { operableRoles } from "./team.js";
import { badge, count, listing, time, urgency } from "./words.js";

const WHEN_BACK = [["", "Skip"], ["3600", "Queue for 1 hour"], ["86400", "Queue for 1 day"], ["604800", "Queue for 7 days"]];

// An offline server keeps to its schedule, but it cannot report the runs that have become due.
const isOutdated = (job) => !job.online && Boolean(job.schedule) && job.next_run * 1000 <= Date.now();
const resultOf = (job) => job.last_run?.result ?? (job.reported && !isOutdated(job) ? "never run" : "unknown");
// The name that the copies of a job share, such as `backup` for `backup-b001`.
const commonName = ({ role, server, site }) => `-${role}-`.replace(`-${server}-`, "-").replace(`-${site}-`, "-").slice(1, -1) || role;
const note = (...text) => h("small", { class: "values" }, text);

function result(job) {
  return [badge(resultOf(job)), !job.online && [" ", badge("offline")], job.last_run?.detail && note(job.last_run.detail),
    job.skipped > (job.last_run?.started ?? 0) && note("A scheduled run was skipped")];
}

function nextRun(job) {
  return [isOutdated(job) ? ["Unknown", job.next_run > 0 && note("No result yet for the run that was due at ", time(job.next_run))] : time(job.next_run),
    job.queued_until > 0 && note("A run is queued until ", time(job.queued_until))];
}

function question(selected, isQueued) {
  const kinds = [...Map.groupBy(selected, commonName)].map(([name, copies]) => `${name} on ${count(copies.length, "server")}`);
  const offline = selected.filter((job) => !job.online).length;
  return [selected.length === 1 ? `The job ${selected[0].role} will run once now.` : `These jobs will run now, all at the same time: ${listing(kinds, kinds.length, 10)}.`,
    offline > 0 && ` ${count(offline, "job")} cannot start now because the server is offline, and will be ${isQueued ? "queued" : "skipped"}.`];
}

export async function jobs(main, { query, who }) {
  const [mayRun, isOperable] = [mayOperate(who, "programs") || who.deploys?.length > 0, await operableRoles(who)];
  const text = textInput({ type: "search", value: query.get("text") ?? "", placeholder: "Job, server or site" });
  const label = textInput({ type: "search", value: query.get("label") ?? "", placeholder: "key=value" });
  const whenBack = select(WHEN_BACK);
  const [total, failure, alert] = [h("p", { role: "status", class: "quiet" }), h("div", {}), h("div", { role: "alert" })];
  let [all, matching, loadedLabel, latest] = [[], [], "", 0];

  const start = tried(alert, async (selected) => {
    const typed = selected.length === 1 ? [selected[0].role] : [String(selected.length), "the number of jobs"];
    if (await confirmed(question(selected, whenBack.value), "Run", ...typed)) await runs.start(selected.map((job) => job.role), Number(whenBack.value));
  });
  const runnable = () => matching.filter(({ role }) => isOperable(role));
  const runAll = h("button", { onclick: () => start(runnable()) });
  const list = sortableTable("Jobs", [
    ["Job", ({ role }) => link("role", role), ({ role }) => role],
    ["Result", result, (job) => urgency(resultOf(job))],
    ["Server", ({ server }) => link("server", server), ({ server }) => server],
    ["Schedule", ({ schedule }) => (schedule ? h("code", {}, schedule) : "On request"), ({ schedule }) => schedule],
    ["Last run", (job) => time(job.last_run?.started), (job) => job.last_run?.started ?? 0],
    ["Last success", (job) => time(job.last_success), (job) => job.last_success],
    ["Next run", nextRun, (job) => job.next_run],
    mayRun && ["", ({ role, queued_until: queuedUntil }) => isOperable(role) && buttons(h("button", { "aria-label": `Run ${role}`, onclick: () => start(all.filter((job) => job.role === role)) }, "Run"),
      queuedUntil > 0 && h("button", { "aria-label": `Cancel the queued runs of ${role}`, onclick: tried(alert, async () => runs.update(await cancelQueued(role)), load) }, "Cancel"))],
  ].filter(Boolean), { sortedBy: "Result", ifEmpty: empty("No jobs found", "A job is a role of type job, which runs a program on a schedule or on request.") });

  const draw = () => {
    const wanted = text.value.trim().toLowerCase();
    matching = all.filter(({ role, server, site }) => [role, server, site].some((word) => word.toLowerCase().includes(wanted)));
    show(total, matching.length < all.length && `${matching.length.toLocaleString("en")} of `, count(all.length, "job"));
    show(runAll, `Run ${count(runnable().length, "job")}`);
    runAll.hidden = runnable().length < 2;
    runAll.disabled = loadedLabel !== label.value.trim(); // the table does not reflect the filter yet
    list.draw(matching);
  };
  const load = async () => {
    const [request, wanted, loaded, compareQueue] = [(latest += 1), label.value.trim(), [], runs.checkQueue()];
    const problem = await pages(`${CFG}/jobs`, { label: wanted }, "jobs", (page) => loaded.push(...page)).catch((error) => error);
    if (request !== latest) return;
    if (!problem || wanted !== loadedLabel) [all, loadedLabel] = [problem ? [] : loaded, wanted];
    compareQueue(loaded);
    refresh(failure, problem && trouble(problem));
    draw();
  };
  const filter = () => {
    keepInAddress({ text: text.value, label: label.value });
    draw();
  };
  text.addEventListener("input", filter);
  label.addEventListener("change", () => { filter(); load(); });
  const runs = jobRuns();
  await load();
  show(main, heading("Jobs"), filters([["Search", text], ["Label", label]], total), alert, failure, runs.element,
    card(["Last results", mayRun && buttons(h("label", {}, "If offline ", whenBack), runAll)], list.element));
  const stopPolling = poll(load, () => 5000 + all.length);
  return () => { stopPolling(); runs.stop(); };
}
