// The Jobs page: each job's last and next run. Operators can start a run and see its output.

import { coloured } from "./ansi.js";
import { CFG, pages, send } from "./api.js";
import { card, empty, filters, heading, link, textInput, tried, trouble } from "./components.js";
import { confirmed } from "./confirm.js";
import { h, keepInAddress, poll, refresh, show } from "./dom.js";
import { sortableTable } from "./table.js";
import { age, badge, count, time, urgency } from "./words.js";

const UNFINISHED = new Set(["waiting", "running", "unknown"]);

const resultOf = ({ last_run: run, reported }) => run?.result ?? (reported ? "never run" : "unknown");

function runCard({ role, server, state, detail, exit_code: exitCode, duration_s: seconds, output, truncated }) {
  const lines = [`Server ${server}`, exitCode !== null && `exit code ${exitCode}`, seconds > 0 && `took ${age(seconds)}`, truncated && "only the end of the output is shown", detail];
  return card([`Run of ${role}`, badge(state)], h("p", { class: "quiet" }, lines.filter(Boolean).join(" · ")),
    output && h("pre", { class: "wrapped", tabindex: 0 }, output.split("\n").map((line) => [coloured(line), "\n"])));
}

export async function jobs(main, { query, who }) {
  const text = textInput({ type: "search", value: query.get("text") ?? "", placeholder: "Job, server or site" });
  const [total, failure, result, alert] = [h("p", { role: "status", class: "quiet" }), h("div", {}), h("div", { "aria-live": "polite" }), h("div", { role: "alert" })];
  let [all, run] = [[], null]; // `run` is the one that the user started last

  const start = (role) => tried(alert, async () => {
    if (!(await confirmed(`The job ${role} will run once now.`, "Run", role))) return;
    [run] = (await send("POST", `${CFG}/jobs/runs`, { roles: [role] }, { headers: { "Idempotency-Key": crypto.randomUUID() } })).runs;
    show(result, runCard(run));
    result.scrollIntoView({ block: "nearest" });
  });
  const list = sortableTable("Jobs", [
    ["Job", ({ role }) => link("role", role), ({ role }) => role],
    ["Result", (job) => [badge(resultOf(job)), !job.online && [" ", badge("offline")], job.last_run?.detail && h("small", { class: "values" }, job.last_run.detail)], (job) => urgency(resultOf(job))],
    ["Server", ({ server }) => link("server", server), ({ server }) => server],
    ["Schedule", ({ schedule }) => (schedule ? h("code", {}, schedule) : "On request"), ({ schedule }) => schedule],
    ["Last run", (job) => time(job.last_run?.started), (job) => job.last_run?.started ?? 0],
    ["Last success", (job) => time(job.last_success), (job) => job.last_success],
    ["Next run", (job) => (job.queued_until ? "When the server reconnects" : time(job.next_run)), (job) => job.next_run],
    who.role !== "viewer" && ["", ({ role }) => h("button", { "aria-label": `Run ${role}`, onclick: start(role) }, "Run")],
  ].filter(Boolean), { sortedBy: "Result", ifEmpty: empty("No job matches", "A job is a role of type job, which runs a program on a schedule or on request.") });

  const draw = () => {
    const wanted = text.value.trim().toLowerCase();
    const matching = all.filter(({ role, server, site }) => [role, server, site].some((word) => word.toLowerCase().includes(wanted)));
    show(total, matching.length < all.length && `${matching.length.toLocaleString("en")} of `, count(all.length, "job"));
    list.draw(matching);
  };
  const load = async () => {
    const loaded = [];
    await pages(`${CFG}/jobs`, {}, "jobs", (page) => loaded.push(...page));
    all = loaded;
    draw();
  };
  const followRun = async () => {
    const followed = run;
    if (!UNFINISHED.has(followed?.state)) return;
    const { runs: [latest] } = await send("POST", `${CFG}/jobs/results`, { runs: { [followed.role]: followed.id } });
    if (run === followed) refresh(result, runCard((run = latest)));
  };
  const reload = () => load().then(() => show(failure), (problem) => refresh(failure, trouble(problem)));
  text.addEventListener("input", () => { keepInAddress({ text: text.value }); draw(); });
  await load();
  show(main, heading("Jobs"), filters([["Search", text]], total), alert, failure, result, card("", list.element));
  const stops = [poll(reload, () => 5000 + all.length), poll(() => followRun().catch(() => null), () => 1000)];
  return () => stops.forEach((stop) => stop());
}
