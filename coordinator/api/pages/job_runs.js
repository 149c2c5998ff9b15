// Starts jobs, and follows their runs to the results.

import { coloured } from "./ansi.js";
import { CFG, send } from "./api.js";
import { card, link } from "./components.js";
import { h, poll, refresh } from "./dom.js";
import { sortableTable } from "./table.js";
import { age, badge, count, urgency } from "./words.js";

const BATCH = 100; // the API's limit for the jobs in one request
const UNFINISHED = new Set(["waiting", "running", "unknown"]);
const LEFT_QUEUE = { state: "unknown", detail: "The run is no longer queued, and its server has not reported it. It may have been cancelled or have expired.", hasLeftQueue: true };

const batches = (items) => Array.from({ length: Math.ceil(items.length / BATCH) }, (_, index) => items.slice(index * BATCH, (index + 1) * BATCH));

export function runCard({ role, server, state, detail, exit_code: exitCode, duration_s: seconds, output, truncated }) {
  const lines = [`Server ${server}`, exitCode !== null && `exit code ${exitCode}`, seconds > 0 && `took ${age(seconds)}`, truncated && "only the end of the output is shown", detail];
  return card([`Run of ${role}`, badge(state)], h("p", { class: "quiet" }, lines.filter(Boolean).join(" · ")),
    output && h("pre", { class: "wrapped", tabindex: 0 }, output.trimEnd().split("\n").map((line) => [coloured(line), "\n"])));
}

// Displays the runs that the user started last: one run with its output, or a table of several runs.
export function jobRuns() {
  const [totals, output] = [h("span", { "aria-live": "polite" }), h("div", { "aria-live": "polite" })];
  let [runs, chosen] = [new Map(), ""]; // the runs by role, and the role whose output is displayed

  const choose = (role) => {
    chosen = role;
    draw();
    output.scrollIntoView({ block: "nearest" });
  };
  const list = sortableTable("Runs", [
    ["Job", ({ role }) => link("role", role), ({ role }) => role],
    ["Result", ({ state }) => badge(state), ({ state }) => urgency(state)],
    ["Server", ({ server }) => link("server", server), ({ server }) => server],
    ["Duration", (run) => run.duration_s > 0 && age(run.duration_s), (run) => run.duration_s],
    ["Detail", ({ detail }) => detail, ({ detail }) => detail],
    ["", (run) => run.output && h("button", { "aria-label": `Output of ${run.role}`, onclick: () => choose(run.role) }, "Output")],
  ], { sortedBy: "Result" });
  const summary = Object.assign(card(["Runs", totals], list.element), { hidden: true });

  function draw() {
    const all = [...runs.values()];
    summary.hidden = all.length < 2;
    refresh(totals, [...Map.groupBy(all, (run) => run.state)].map(([state, members]) => h("span", {}, badge(state, `${members.length} ${state}`), " ")));
    list.draw(all);
    refresh(output, runs.has(chosen) && runCard(runs.get(chosen)));
  }
  const start = async (roles, whenBackSeconds) => {
    const started = new Map();
    [runs, chosen] = [started, roles.length === 1 ? roles[0] : ""];
    try {
      for (const batch of batches(roles)) {
        const request = { roles: batch, when_back_s: whenBackSeconds || undefined };
        const response = await send("POST", `${CFG}/jobs/runs`, request, { headers: { "Idempotency-Key": crypto.randomUUID() } });
        for (const run of response.runs) started.set(run.role, run);
      }
    } catch (problem) {
      if (started.size) problem.hint = `The request for the ${count(started.size, "job")} below was accepted before this error. Check the last runs of the other jobs before you try again.`;
      throw problem;
    } finally {
      draw();
    }
    (chosen ? output : summary).scrollIntoView({ block: "nearest" });
  };
  const follow = async () => {
    const followed = runs;
    for (const batch of batches([...followed.values()].filter((run) => UNFINISHED.has(run.state)))) {
      const response = await send("POST", `${CFG}/jobs/results`, { runs: Object.fromEntries(batch.map((run) => [run.role, run.id])) });
      for (const run of response.runs) {
        if (!(followed.get(run.role).hasLeftQueue && ["waiting", "unknown"].includes(run.state))) followed.set(run.role, run);
      }
      draw();
    }
  };
  const update = (changed) => {
    for (const run of changed) if (runs.get(run.role)?.id === run.id) runs.set(run.role, run);
    draw();
  };
  // Call this before the jobs are requested, and pass them to its result, so that a newer run is not missed in the queue.
  const checkQueue = () => {
    const queued = new Set([...runs.values()].filter(({ state }) => state === "queued"));
    return (jobs) => update(jobs.flatMap((job) => {
      const run = runs.get(job.role);
      return queued.has(run) && !job.queued?.some(({ id }) => id === run.id) ? [{ ...run, ...LEFT_QUEUE }] : [];
    }));
  };
  return { element: [summary, output], start, update, checkQueue, stop: poll(() => follow().catch(() => null), () => 1000) };
}
