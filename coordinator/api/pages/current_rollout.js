// Follows the current rollout, whatever its kind, and presents it as a card with its stages and controls.

import { CFG, get, send } from "./api.js";
import { banner, bar, buttons, card, link, linkButton, tried, withCode } from "./components.js";
import { asked, confirmed } from "./confirm.js";
import { h, poll } from "./dom.js";
import { live } from "./live.js";
import { mayAdminister } from "./rights.js";
import { table } from "./table.js";
import { timeLeft, timeline } from "./timeline.js";
import { badge, count, listing, look, releaseNumber, releaseState, runsNowhere, sum, time } from "./words.js";

const IN_PROGRESS = new Set(["running", "paused", "stopped"]);
export const NEXT_ACTION = { running: ["pause", "Pause"], paused: ["resume", "Resume"], stopped: ["retry", "Retry"] };
const POLL_MS = { inProgress: 2000, idle: 5000 };

// Offline servers are not working on the change, so they look like the servers that are still waiting.
function segments({ state, servers, running, ready, absent }) {
  const working = Math.max(0, Math.min(running, servers - absent) - ready);
  return [["good", ready], [state === "stopped" ? "bad" : "busy", working], ["quiet", servers - ready - working]];
}

// The state of a rollout or of its current stage, as the pages name it.
function displayedState({ id, releases = [] }, state) {
  return state === "running" && releases.some((release) => release.id === id && runsNowhere(release)) ? "waiting" : state;
}

function stageList(view) {
  const { stages, stage: current, state, stage_left_s: leftS } = view;
  return timeline(stages.map((stage, index) => ({
    title: `Stage ${index + 1}${/^\d+$/.test(stage.stage) ? "" : `: ${stage.stage}`}`, state: displayedState(view, stage.state), isCurrent: IN_PROGRESS.has(state) && index + 1 === current,
    details: [h("p", {}, listing(stage.named, stage.servers, 3)), bar(`${stage.ready} of ${stage.servers} ready`, segments(stage), "progress"),
      h("small", {}, `${stage.ready} of ${stage.servers} ready`, stage.absent > 0 && `, ${stage.absent} offline`, stage.not_installed > 0 && `, ${stage.not_installed} not installed`),
      index + 1 === current && leftS > 0 && h("small", {}, `This stage: ${timeLeft(leftS)}`)],
  })));
}

function preparedDetails({ counts, servers, relays = [] }) {
  const behind = [...relays, ...servers.filter((server) => server.state !== "held")];
  return [h("p", {}, `${counts.held ?? 0} of ${count(sum(Object.values(counts)), "server")} have received and checked the revision. No server runs it yet.`),
    table("Servers that are not prepared", ["Server", "State", "Site", "Reason"], behind.map(({ server, site, state, reason, troubles = [] }) =>
      [link("server", server), badge(state), site, [reason, ...troubles.map(({ role, message }) => `${role}: ${message}`)].filter(Boolean).join("; ")
        || (look(state).label === "offline" && "Checks the revision when it reconnects")]), null)];
}

function migrationDetails({ waits, waits_for: servers, left_out: more, outdated = [] }) {
  return [waits.length > 0 && h("p", {}, `The next step waits until ${waits.join("; ")}.`),
    servers.length > 0 && h("ul", {}, servers.map(({ server, reason }) => h("li", {}, link("server", server), reason && `: ${reason}`)), more > 0 && h("li", {}, `and ${more} more`)),
    outdated.map((line) => h("p", { class: "quiet" }, withCode(line)))];
}

function title({ version, current_revision: current, first_revision: first, base, migration, applications = [] }, isPrepared) {
  if (isPrepared) return `Revision ${version[1]} is prepared`;
  if (!migration) return `Rollout of revision ${releaseNumber(current || version[1], first)}${applications.length ? ` (${listing(applications)})` : ""}`;
  return migration.back ? `Rolling back to revision ${base[1]}` : `Migration: ${migration.done} of ${migration.total} steps complete`;
}

function situation(view) {
  const { state, reason, hint, confirmation } = view;
  const lines = [reason, withCode(hint)];
  return [
    confirmation?.state === "waiting" && banner("warn", "This change needs your confirmation", [[`Unless you confirm it, every server returns to revision ${confirmation.previous[1]}`, confirmation.until > 0 && [" at ", time(confirmation.until)], "."]]),
    state === "stopped" ? banner("bad", "The rollout has failed", [...lines, "Fix the cause, or undo the release."])
      : reason && banner(state === "running" ? "busy" : "warn", { running: "In progress", waiting: "No server runs the release yet", paused: "The rollout is paused", aborted: "The rollout was aborted" }[displayedState(view, state)] ?? "Result", lines),
  ];
}

function releaseRow(release) {
  const { revision, author, message, programs, reason, applications = [], sites: { running, waiting, failed, offline } } = release;
  return [[`Revision ${releaseNumber(release.current_revision || revision, revision)}`, applications.length > 0 && h("small", {}, ` ${listing(applications)}`)], [badge(releaseState(release)), reason && h("small", {}, ` ${reason}`)], `${message || listing(programs)} by ${author}`,
    listing(running), [listing(waiting), offline.length > 0 && ` (offline: ${listing(offline)})`], listing(failed)];
}

// The rollouts of other applications that still have steps left.
async function otherRollouts({ id, releases = [] }) {
  const others = releases.filter((release) => release.id !== id && release.applications?.length > 0);
  const views = await Promise.all(others.map(({ revision, applications }) => get(`${CFG}/stages`, { any_kind: true, ...(applications.length === 1 ? { application: applications[0] } : { revision }) })));
  return views.filter((view, index) => view.id === others[index].id && IN_PROGRESS.has(view.state) && !view.outcome);
}

// `changed` is called after each update, and failed actions are reported in `alert`.
export function watchRollout(who, alert, changed, withOthers = false) {
  const current = { view: null, others: [], prepared: null, migration: null, problem: null, loaded: false };
  let latest = 0;

  const load = async () => {
    const number = (latest += 1);
    let update;
    try {
      const view = await get(`${CFG}/stages`, { any_kind: true });
      if (current.view && `${view.version} ${view.state}` !== `${current.view.version} ${current.view.state}`) live.renew();
      // A revision that is only prepared appears as a paused rollout, which the status does not report as staged.
      const mayBePrepared = view.state === "paused" && !view.rollout && !view.migration;
      const isPrepared = mayBePrepared && !(await get(`${CFG}/status`)).staged;
      update = {
        view, problem: null,
        others: withOthers ? await otherRollouts(view) : [],
        prepared: isPrepared ? await get(`${CFG}/prepared`) : null,
        migration: view.migration && IN_PROGRESS.has(view.state) ? await get(`${CFG}/migration`) : null,
      };
    } catch (problem) {
      update = problem.code === "not_found" ? { view: null, others: [], problem: null } : { problem };
    }
    if (number !== latest) return;
    Object.assign(current, update, { loaded: true });
    changed();
  };

  const button = (id, label, act, kind) => h("button", { id, class: kind, onclick: tried(alert, act, () => Promise.all([load(), live.renew()])) }, label);
  const request = (action, revision, more = {}) => send("POST", `${CFG}/stages/${action}`, { revision, any_kind: true, ...more });
  // The dry run says which changes the abort undoes, and which later ones it keeps.
  const abort = (revision, otherwise, word) => async () => {
    const notes = revision ? (await request("abort", revision, { dry_run: true })).forecast?.notes : [];
    const note = notes?.find(({ kind }) => kind === "undo");
    return (await confirmed(note ? `This ${note.message}.` : otherwise, "Undo the release", String(word), word === revision ? "the revision to undo" : "the revision before the release")) && request("abort", revision);
  };

  const withdraw = async (revision) => {
    const { author, message } = (await get(`${CFG}/revisions/${revision}`)).revision;
    const result = author === who.name ? "Its document is deleted with the next revision." : `The history keeps its document, and ${author} gets a notice.`;
    if (await asked(`This withdraws the prepared revision ${revision} by ${author}${message && ` (${message})`}. ${result}`, "Withdraw", "danger")) await send("POST", `${CFG}/withdraw`, { revision });
  };

  const releaseControls = ({ revision, state }) => {
    const [action, label] = NEXT_ACTION[state] ?? [];
    return buttons(action && button(`release-${revision}-${action}`, label, () => request(action, revision)),
      button(`release-${revision}-abort`, "Undo", abort(revision, `This undoes revision ${revision}.`, revision), "danger"));
  };

  const controls = ({ version: [, revision], base: [, base], state, outcome, waiting_for: waitingFor, reason, confirmation, migration, applications = [] }, isOther) => {
    const control = (label, act, kind) => button(`rollout-${isOther ? `${applications[0]}-` : ""}${label.toLowerCase().replaceAll(" ", "-")}`, label, act, kind);
    const steer = (action) => request(action, migration ? 0 : revision);
    const guarded = (action, question, label, word) => async () => (await confirmed(question, label, word)) && steer(action);
    const restartNow = async () => (await confirmed(`The programs that wait for a maintenance window restart now, at every site that is not frozen. Stages still apply. The rollout is ${reason}.`, "Restart now", "restart"))
      && request("resume", migration ? 0 : revision, { now: true });
    if (current.prepared && !isOther) return control("Withdraw", () => withdraw(revision));
    const hasStepsLeft = !outcome;
    return [
      confirmation?.state === "waiting" && control("Confirm", () => send("POST", `${CFG}/confirm`, { revision }), "main"),
      hasStepsLeft && state === "running" && control("Pause", () => steer("pause")),
      hasStepsLeft && state === "running" && waitingFor === "window" && control("Restart now", restartNow),
      hasStepsLeft && state === "running" && waitingFor && !["confirmation", "window"].includes(waitingFor) && control("Skip the wait", guarded("skip", `The rollout continues immediately. It is currently held up for this reason: ${reason}`, "Skip the wait", "skip")),
      hasStepsLeft && state === "paused" && control("Resume", () => steer("resume"), "main"),
      hasStepsLeft && state === "stopped" && control("Retry", () => steer("retry")),
      IN_PROGRESS.has(state) && base > 0 && !migration?.back && control("Undo", abort(migration ? 0 : revision, `${applications.length ? `The roles of ${listing(applications)}` : "All servers"} return to the configuration of revision ${base}.`, base), "danger"),
    ];
  };

  current.inProgress = () => IN_PROGRESS.has(current.view?.state) && !current.view.outcome;
  current.releases = () => current.view?.releases ?? [];
  current.card = (isSummary = false, other = null) => {
    const { view, prepared, migration } = other ? { view: other } : current;
    const options = [view.window && `maintenance window ${view.window}, in each site's time zone`, view.auto_revert && "reverts automatically on failure"].filter(Boolean);
    return card([title(view, prepared), badge(prepared ? "prepared" : displayedState(view, view.state)), buttons(mayAdminister(who, "cfg") && controls(view, Boolean(other)), isSummary && linkButton(prepared && mayAdminister(who, "cfg") ? "Review and activate" : "Details", "#/rollout"))],
      !prepared && situation(view),
      h("p", { class: "quiet" }, view.message && `${view.message} · `, `Started by ${view.author} at `, time(view.started), options.map((option) => ` · ${option}`)),
      prepared ? preparedDetails(prepared) : stageList(view), migration && migrationDetails(migration));
  };
  // The current rollout has its controls in its own card, so a summary leaves that rollout out.
  current.releasesCard = (isSummary = false) => {
    const hasOwnCard = (release) => (release.id === current.view.id && current.inProgress()) || current.others.some(({ id }) => id === release.id);
    const releases = current.releases().filter((release) => !(isSummary && hasOwnCard(release)));
    const hasControls = (release) => mayAdminister(who, "cfg") && !hasOwnCard(release);
    const caption = releases.length < current.releases().length ? "Other unfinished releases" : "Unfinished releases";
    return releases.length > 0 && card(caption, table(caption, ["Release", "State", "Change", "Runs at", "Waits at", "Failed at", ""],
      releases.map((release) => [...releaseRow(release), hasControls(release) ? releaseControls(release) : ""])));
  };
  current.load = load;
  current.stop = poll(load, () => (current.inProgress() ? POLL_MS.inProgress : POLL_MS.idle));
  load();
  return current;
}
