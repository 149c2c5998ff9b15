// The part of a job's page that lists its past and queued runs, with Run and Cancel.

import { coloured } from "./ansi.js";
import { CFG, get, send } from "./api.js";
import { buttons, card, empty, facts, filters, textInput, tried } from "./components.js";
import { asked, confirmed } from "./confirm.js";
import { h, refresh, show } from "./dom.js";
import { runCard } from "./job_runs.js";
import { table } from "./table.js";
import { age, badge, time } from "./words.js";

const QUEUE_S = 86_400;
const RUNS_ON_SERVER = 20;
const TRIGGERS = { schedule: "Schedule", "catch-up": "Missed schedule", request: "Request", local: "Request on the server" };

// Resolves to the cancelled runs.
export async function cancelQueued(role, id) {
  const { runs } = await send("POST", `${CFG}/jobs/cancel`, { roles: [role], id });
  const late = runs.find(({ state }) => state !== "cancelled");
  if (late || !runs.length) throw { detail: `The run of ${role} could not be cancelled`, hint: late?.detail ?? "It is no longer queued." };
  return runs;
}

// `reload` fetches the job again and passes it to `draw`.
export function jobHistory(name, mayOperate, reload) {
  const [list, output, alert] = [h("div", {}), h("div", { "aria-live": "polite" }), h("div", { role: "alert" })];
  let [job, followed] = [null, ""]; // `followed` is the run whose output appears when it has finished
  let [history, newest] = [null, ""]; // the stored runs, which are fetched again when the newest run has changed
  const [inputs, form] = [new Map(), h("div", {})];

  const showOutput = async (id) => {
    const { runs: [run] } = await send("POST", `${CFG}/jobs/results`, { runs: { [name]: id } });
    show(output, runCard(run));
  };
  const run = tried(alert, async () => {
    const given = [...inputs].map(([key, input]) => [key, input.value]).filter(([, value]) => value);
    const question = job.online ? `The job ${name} will run once now.` : `The server ${job.server} is offline. The run is queued for one day, and starts when the server reconnects.`;
    if (!(await confirmed(question, "Run", name))) return;
    const { runs: [started] } = await send("POST", `${CFG}/jobs/runs`, { roles: [name], when_back_s: job.online ? undefined : QUEUE_S, parameters: given.length ? Object.fromEntries(given) : undefined }, { headers: { "Idempotency-Key": crypto.randomUUID() } });
    followed = started.id;
    show(output, !["waiting", "queued"].includes(started.state) && runCard(started));
  }, reload);
  // Restarting a job interrupts its current run.
  const interrupt = async (id) => {
    if (!(await asked(`The current run of ${name} is stopped and recorded as interrupted.`, "Stop the run"))) return;
    await reload();
    if (job.last_run?.id === id && job.last_run.result === "running") await send("POST", `${CFG}/roles/${encodeURIComponent(name)}/restart`);
  };
  const button = (text, id, act) => mayOperate && h("button", { "aria-label": `${text} run ${id}`, onclick: tried(alert, () => act(id), reload) }, text);
  const outputButton = (id) => button("Output", id, async () => { await showOutput(id); output.scrollIntoView({ block: "nearest" }); });

  const drawInputs = (parameters) => {
    if (!mayOperate || Object.keys(parameters).join() === [...inputs.keys()].join()) return;
    inputs.clear();
    for (const [key, preset] of Object.entries(parameters)) inputs.set(key, textInput({ placeholder: preset ?? "Required" }));
    show(form, inputs.size > 0 && filters([...inputs]));
  };
  const details = ({ parameters = {}, attempts, result, detail, last_lines: lastLines }) => [
    [Object.entries(parameters).map((pair) => pair.join("=")).join(" "), attempts > 1 && result !== "running" && `${attempts} attempts`, detail].filter(Boolean).join("; "),
    lastLines && h("pre", { class: "wrapped", tabindex: 0 }, lastLines.split("\n").map((line) => [coloured(line), "\n"])),
  ];
  // A server keeps the whole output of only its latest runs.
  const hasOutput = ({ server = job.server, result }, index) => job.online && server === job.server && index < RUNS_ON_SERVER && result !== "skipped";

  const draw = (described) => {
    ({ job } = described);
    if (!job) return refresh(list);
    const latest = JSON.stringify(described.runs[0]);
    if (latest !== newest) {
      [history, newest] = [null, latest];
      get(`${CFG}/roles/${encodeURIComponent(name)}/runs`).then(({ runs }) => { if (latest === newest) { history = runs; draw(described); } }, () => { newest = ""; });
    }
    drawInputs(job.parameters ?? {});
    const rows = [
      ...job.queued.map(({ id, author, until }) => ["Not yet", badge("queued"), `Request by ${author}`, "", ["Waits for the server until ", time(until)], button("Cancel", id, () => cancelQueued(name, id))]),
      ...(history ?? described.runs).map((past, index) => [time(past.started), badge(past.result), TRIGGERS[past.trigger] ?? past.trigger, past.duration_s > 0 && age(past.duration_s), details(past),
        hasOutput(past, index) && (past.result === "running" ? button("Cancel", past.id, interrupt) : outputButton(past.id))]),
    ];
    refresh(list, card(["Runs", buttons(mayOperate && h("button", { id: "run", class: "main", onclick: run }, "Run"))],
      facts([["Schedule", job.schedule ? h("code", {}, job.schedule) : "On request"], ["Last success", time(job.last_success)], ["Next run", job.online && time(job.next_run)]]),
      !job.online && h("p", { class: "quiet" }, "The server is offline, so it may have newer runs."),
      table("Runs", ["Started", "Result", "Trigger", "Duration", "Detail", ""], rows, empty(job.reported ? "This job has not run yet" : "The server has not reported this job yet"))));
    if (!described.runs.some(({ id, result }) => id === followed && result !== "running")) return;
    tried(alert, showOutput)(followed);
    followed = "";
  };
  return { element: [alert, form, list, output], draw };
}
