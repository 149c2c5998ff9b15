// Restarts roles one after another, as `tiercast restart` does, and stops as soon as a restarted role fails.

import { CFG, get, send } from "./api.js";
import { card, link } from "./components.js";
import { h, poll, refresh } from "./dom.js";
import { OUTAGE } from "./tables.js";
import { table } from "./table.js";
import { badge, time } from "./words.js";

const POLL_MS = 500;
const STEADY_MS = 5000; // a role may still show its state from before the restart, or crash right after it is ready
const TIMEOUT_MS = 600_000;
const WATCHED = 5; // earlier roles that each check looks at again, in turn
const WATCH_MS = 2000;
const CRASHES = { crash: "The program crashed", probe: "Its health check failed", lost: "Its worker process or machine went down" };
const FAILURES = new Set(["crashed", "failed", "degraded", "timed-out"]);

const pause = () => new Promise((done) => setTimeout(done, POLL_MS));
const pathOf = (role) => `${CFG}/roles/${encodeURIComponent(role)}`;

// Returns a role's result and its detail. `lastExit` is the time of the program's last exit before the restart.
function outcome({ state, reason, offline, exits = [] }, lastExit) {
  const crash = exits.find(({ at, why }) => at > lastExit && why in CRASHES);
  if (crash) return ["crashed", [`${CRASHES[crash.why]} at `, time(crash.at), ". ", state?.health === "healthy" ? "It is running again." : state?.detail]];
  if (!state) return [offline ? "offline" : "unknown", reason];
  if (state.health === "failed") return ["failed", state.detail];
  return [state.level !== "ready" ? "running" : state.health === "degraded" ? "degraded" : "ready", state.detail];
}

async function observe(row) {
  const described = await get(pathOf(row.role)).catch((problem) => ({ reason: problem.detail, isFinal: problem.status >= 400 && problem.status < 500 && !OUTAGE.includes(problem.code) }));
  if (row.state === "crashed" && !described.state) return; // a crash stays known
  [row.state, row.detail] = described.isFinal ? ["failed", described.reason] : outcome(described, row.lastExit);
}

export function restarts() {
  const element = h("div", { "aria-live": "polite" });
  let [rows, finished, isRunning, isStopping, hasLeft, stopWatching] = [[], [], false, false, false, () => null];

  const warn = (event) => event.preventDefault();
  const draw = () => refresh(element, card(["Restarts", isRunning && rows.length > 1 && h("button", { disabled: isStopping, onclick: () => { isStopping = true; draw(); } }, "Stop after this role")],
    isRunning && rows.length > 1 && h("p", { class: "quiet" }, "If you leave this page, the remaining roles are not restarted."),
    table("Restarts", ["Role", "Result", "Server", "Detail"], rows.map(({ role, server, state, detail }) => [link("role", role), badge(state, state === "running" ? "restarting" : undefined), server, detail]))));
  const watchFinished = async () => {
    const due = finished.slice(0, WATCHED);
    finished = [...finished.slice(WATCHED), ...due];
    await Promise.all(due.map(observe));
    draw();
  };
  const restartOne = async (row) => {
    const before = await get(pathOf(row.role));
    if (!before.state && before.reason) return Object.assign(row, { state: "offline", detail: before.reason });
    row.lastExit = before.exits?.[0]?.at ?? 0;
    await send("POST", `${pathOf(row.role)}/restart`, {}, { headers: { "Idempotency-Key": crypto.randomUUID() } });
    const began = Date.now();
    for (let since = began; row.state !== "crashed" && !hasLeft;) {
      const previous = row.state;
      await pause();
      await observe(row);
      await watchFinished();
      if (row.state !== previous) since = Date.now();
      if ((row.state === "ready" || FAILURES.has(row.state)) && Date.now() - since >= STEADY_MS) break;
      if (Date.now() - began >= TIMEOUT_MS) return Object.assign(row, { state: "timed-out" });
    }
    finished.unshift(row);
  };
  const start = async (roles) => {
    if (isRunning) throw { detail: "A restart is still in progress", hint: "Wait until it has finished." };
    stopWatching();
    rows = [...new Map(roles.map(({ role, server }) => [role, { role, server, state: "waiting", detail: "" }])).values()];
    [finished, isRunning, isStopping] = [[], true, false];
    if (rows.length > 1) addEventListener("beforeunload", warn);
    for (const row of rows) {
      isStopping ||= rows.some(({ state }) => FAILURES.has(state));
      if (isStopping || hasLeft) {
        Object.assign(row, { state: "skipped", detail: "Not restarted" });
        continue;
      }
      row.state = "running";
      draw();
      if (row === rows[0]) element.scrollIntoView({ block: "nearest" });
      await restartOne(row).catch((problem) => Object.assign(row, { state: problem.code === "unreachable" ? "offline" : "failed", detail: problem.detail }));
    }
    isRunning = false;
    removeEventListener("beforeunload", warn);
    draw();
    if (!hasLeft) stopWatching = poll(watchFinished, () => WATCH_MS);
  };
  return { element, start, stop: () => { hasLeft = true; stopWatching(); } };
}
