// The part of a job's page that lists its past and queued runs, with Run and Cancel.

import { CFG, send } from "./api.js";
import { buttons, card, empty, facts, tried } from "./components.js";
import { asked, confirmed } from "./confirm.js";
import { h, refresh, show } from "./dom.js";
import { runCard } from "./job_runs.js";
import { table } from "./table.js";
import { age, badge, time } from "./words.js";

const QUEUE_S = 86_400;
const TRIGGERS = { schedule: "Schedule", "catch-up": "Missed schedule", request: "Request", local: "Request on the server" };

export const cancelQueued = (role, id) => send("POST", `${CFG}/jobs/cancel`, { roles: [role], id });

// `reload` fetches the job again and passes it to `draw`.
export function jobHistory(name, mayOperate, reload) {
  const [list, output, alert] = [h("div", {}), h("div", { "aria-live": "polite" }), h("div", { role: "alert" })];
  let [job, followed] = [null, ""]; // `followed` is the run whose output appears when it has finished

  const showOutput = async (id) => {
    const { runs: [run] } = await send("POST", `${CFG}/jobs/results`, { runs: { [name]: id } });
    show(output, runCard(run));
  };
  const run = tried(alert, async () => {
    const question = job.online ? `The job ${name} will run once now.` : `The server ${job.server} is offline. The run is queued for one day, and starts when the server reconnects.`;
    if (!(await confirmed(question, "Run", name))) return;
    const { runs: [started] } = await send("POST", `${CFG}/jobs/runs`, { roles: [name], when_back_s: job.online ? undefined : QUEUE_S }, { headers: { "Idempotency-Key": crypto.randomUUID() } });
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

  const draw = (described) => {
    ({ job } = described);
    if (!job) return refresh(list);
    const rows = [
      ...job.queued.map(({ id, author, until }) => ["Not yet", badge("queued"), `Request by ${author}`, "", ["Waits for the server until ", time(until)], button("Cancel", id, () => cancelQueued(name, id))]),
      ...described.runs.map(({ id, started, result, trigger, duration_s: seconds, detail }) => [time(started), badge(result), TRIGGERS[trigger] ?? trigger, seconds > 0 && age(seconds), detail,
        job.online && (result === "running" ? button("Cancel", id, interrupt) : outputButton(id))]),
    ];
    refresh(list, card(["Runs", buttons(mayOperate && h("button", { id: "run", class: "main", onclick: run }, "Run"))],
      facts([["Schedule", job.schedule ? h("code", {}, job.schedule) : "On request"], ["Last success", time(job.last_success)], ["Next run", job.online && time(job.next_run)]]),
      !job.online && h("p", { class: "quiet" }, "The server is offline, so only its last reported run is listed."),
      table("Runs", ["Started", "Result", "Trigger", "Duration", "Detail", ""], rows, empty(job.reported ? "This job has not run yet" : "The server has not reported this job yet"))));
    if (!described.runs.some(({ id, result }) => id === followed && result !== "running")) return;
    tried(alert, showOutput)(followed);
    followed = "";
  };
  return { element: [alert, list, output], draw };
}
