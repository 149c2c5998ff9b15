// Restarts roles one after another, as `tiercast restart` does, and stops at the first role that does not become ready.

import { CFG, get, send } from "./api.js";
import { card, link } from "./components.js";
import { h, refresh } from "./dom.js";
import { OUTAGE } from "./tables.js";
import { table } from "./table.js";
import { badge } from "./words.js";

const POLL_MS = 500;
const FAILED_MS = 5000; // a program that fails on its first attempt may start on the next one
const TIMEOUT_MS = 600_000;

const pause = () => new Promise((done) => setTimeout(done, POLL_MS));

// Resolves to the result and its detail. `isAbandoned` ends the wait early.
async function restartOne(role, isAbandoned) {
  const path = `${CFG}/roles/${encodeURIComponent(role)}`;
  const before = await get(path);
  if (!before.state && before.reason) return ["offline", before.reason];
  await send("POST", `${path}/restart`, {}, { headers: { "Idempotency-Key": crypto.randomUUID() } });
  let [failedSince, detail] = [0, ""];
  for (const began = Date.now(); Date.now() - began < TIMEOUT_MS && !isAbandoned();) {
    await pause();
    const { state, reason } = await get(path).catch((problem) => {
      if (problem.status && problem.status < 500 && !OUTAGE.includes(problem.code)) throw problem;
      return { reason: problem.detail };
    });
    if (state?.level === "ready") return ["ready", ""];
    detail = state?.detail || reason;
    failedSince = state?.health === "failed" ? failedSince || Date.now() : 0;
    if (failedSince && Date.now() - failedSince >= FAILED_MS) return ["failed", detail];
  }
  return ["timed-out", detail];
}

export function restarts() {
  const element = h("div", { "aria-live": "polite" });
  let [rows, isRunning, isStopping, hasLeft] = [[], false, false, false];

  const warn = (event) => event.preventDefault();
  const draw = () => refresh(element, card(["Restarts", isRunning && rows.length > 1 && h("button", { disabled: isStopping, onclick: () => { isStopping = true; draw(); } }, "Stop after this role")],
    isRunning && rows.length > 1 && h("p", { class: "quiet" }, "If you leave this page, the remaining roles are not restarted."),
    table("Restarts", ["Role", "Result", "Server", "Detail"], rows.map(({ role, server, state, detail }) => [link("role", role), badge(state, state === "running" ? "restarting" : undefined), server, detail]))));
  const start = async (roles) => {
    if (isRunning) throw { detail: "A restart is still in progress", hint: "Wait until it has finished." };
    rows = [...new Map(roles.map(({ role, server }) => [role, { role, server, state: "waiting", detail: "" }])).values()];
    [isRunning, isStopping] = [true, false];
    if (rows.length > 1) addEventListener("beforeunload", warn);
    for (const row of rows) {
      if (isStopping || hasLeft) {
        Object.assign(row, { state: "skipped", detail: "Not restarted" });
        continue;
      }
      row.state = "running";
      draw();
      if (row === rows[0]) element.scrollIntoView({ block: "nearest" });
      [row.state, row.detail] = await restartOne(row.role, () => hasLeft).catch((problem) => [problem.code === "unreachable" ? "offline" : "failed", problem.detail]);
      isStopping ||= !["ready", "offline"].includes(row.state);
    }
    isRunning = false;
    removeEventListener("beforeunload", warn);
    draw();
  };
  return { element, start, stop: () => { hasLeft = true; } };
}
