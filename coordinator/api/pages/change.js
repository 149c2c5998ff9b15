// The Change page: edit the active document or upload files, review the plan, and then prepare or apply it.

import { CFG, get, send } from "./api.js";
import { banner, buttons, card, field, heading, select, textInput, trouble } from "./components.js";
import { agreed, overwriteAgreed } from "./confirm.js";
import { planDetails } from "./difference.js";
import { busy, h, show, toRollout } from "./dom.js";
import { Draft, conflictWarning, forget } from "./draft.js";
import { loadEditor } from "./editor.js";
import { live } from "./live.js";
import { startChoice } from "./forecast.js";
import { chosen } from "./text.js";

const VERDICTS = {
  direct: ["good", "This change can be applied"], migration: ["busy", "This change is applied as a migration in several steps"],
  source: ["good", "Only the source text changes; no role is affected"], unchanged: ["quiet", "Nothing would change"],
  early: ["warn", "The document is unchanged, but the waiting changes would start now"], refused: ["bad", "This change cannot be applied"],
};
const UNKNOWN_OUTCOME = new Set(["unknown_outcome", "lost"]);

async function activeDocument() {
  try {
    const { files, revision } = await get(`${CFG}/revisions/active/document`);
    return { files, version: revision?.version ?? [0, 0] };
  } catch (problem) {
    if (problem.status !== 404) throw problem;
    return { files: [{ name: "system.yaml", text: "" }], version: [0, 0] };
  }
}

function verdictOf({ verdict, steps = [], findings = [], forecast }) {
  if (verdict === "refused" && steps.length) return "migration";
  if (verdict === "unchanged" && forecast?.early) return "early";
  return verdict === "unchanged" && findings.some((finding) => finding.rule === "S01") ? "source" : verdict;
}

// Displays a problem with those of its findings that no editor displays.
function problemDetails(problem, editedNames = []) {
  const others = (problem.findings ?? []).filter(({ file }) => file && !editedNames.includes(file));
  return [trouble(problem), others.length > 0 && h("ul", {}, others.map(({ file, message, hint }) => h("li", {}, `${file}: ${message}`, hint && h("small", {}, ` ${hint}`))))];
}

// A team applies only the section of its own application.
const isTeam = (who) => who.role !== "administrator" && who.deploys?.length > 0;

function rolloutOptions(changed, who) {
  const application = isTeam(who) && select(who.deploys.map((name) => [name, name]));
  if (application) application.addEventListener("change", changed);
  const stages = textInput({ placeholder: "1, 10%, site:west, rest" });
  const by = select([["", "As in the document"], ["server", "Single servers"], ["site", "Whole sites"]]);
  const window = textInput({ placeholder: "22:00-05:00" });
  const minutes = h("input", { type: "number", min: "0", step: "any" });
  const start = startChoice("schedule", changed);
  const [autoRevert, replace] = [0, 1].map(() => h("input", { type: "checkbox" }));
  const toggle = (input, label) => h("label", { class: "field" }, input, ` ${label}`);
  const element = h("details", { oninput: changed }, h("summary", {}, "Rollout options"), h("div", { class: "fields" },
    field("Stages", stages, "The rollout stops at the first failure. Leave this empty to use the document's setting."),
    field("Stage unit", by),
    field("Maintenance window", window, "The times are in each site's local time zone."),
    !application && field("Minutes to confirm", minutes, "Unless you confirm the change within this time, the previous revision is restored.")),
  toggle(autoRevert, "Revert automatically if a server fails"), toggle(replace, "Replace the rollout in progress"));
  const values = () => {
    const list = stages.value.split(",").map((stage) => stage.trim()).filter(Boolean);
    const all = { application: application?.value, stages: list.length > 0 && list, by: by.value, window: window.value.trim(), confirm_s: minutes.valueAsNumber * 60, auto_revert: autoRevert.checked, ...start.values(), replace: replace.checked };
    return Object.fromEntries(Object.entries(all).filter(([, value]) => value));
  };
  return { element: [application && field("Application", application, "Only the section of this application is applied."), start.element, element], values };
}

// The plan, with the buttons that carry out exactly what was planned.
function planning(draft, who, conflict) {
  const result = h("div", { "aria-live": "polite" }, h("p", { class: "quiet" }, "Click Plan to validate the document and see what would change."));
  const failure = h("div", { role: "alert" });
  const message = h("input", { placeholder: "Why are you making this change?", maxlength: 1000 });
  const prepare = h("button", { disabled: true, onclick: () => submit("prepare"), title: "Send the revision to the servers and let them check it, without running it" }, "Prepare");
  const apply = h("button", { class: "main", disabled: true, onclick: () => submit("apply") }, "Apply");
  const planButton = h("button", { onclick: plan }, "Plan");
  let [planned, inputs] = [null, 0];
  let idempotencyKey = ""; // kept after a lost response, so that a retry cannot apply the change twice

  const enableButtons = () => {
    const verdict = planned && (who.role === "administrator" || isTeam(who)) && verdictOf(planned);
    apply.disabled = !["direct", "migration", "source", "early"].includes(verdict);
    prepare.disabled = verdict !== "direct";
  };
  const outdated = () => show(result, h("p", { class: "quiet" }, "Your input has changed. Click Plan again."));
  const invalidate = () => {
    if (planned) outdated();
    [planned, idempotencyKey, inputs] = [null, "", inputs + 1];
    enableButtons();
  };
  const options = rolloutOptions(invalidate, who);

  async function plan() {
    const before = inputs;
    planned = null;
    enableButtons();
    show(failure);
    show(result, h("p", { class: "quiet" }, "Planning…"));
    const enable = busy(planButton);
    try {
      const response = await send("POST", `${CFG}/plan`, { source: { files: draft.files() }, ...options.values() });
      if (before !== inputs) return outdated();
      planned = response;
      draft.mark(planned.findings);
      show(result, banner(...(VERDICTS[verdictOf(planned)] ?? ["quiet", planned.verdict])), planDetails(planned));
      conflict.check(planned.base);
    } catch (problem) {
      draft.mark(problem.findings ?? []);
      show(result, problemDetails(problem, draft.editors.map((editor) => editor.name)));
    } finally {
      enable(planButton);
      result.firstChild.scrollIntoView({ block: "nearest" });
      enableButtons();
    }
  }

  async function submit(verb) {
    const own = planned;
    const overwrite = await overwriteAgreed(own);
    const confirmation = overwrite && (verb === "apply" ? await agreed(own) : {});
    if (!confirmation || planned !== own) return;
    const body = {
      source: { files: draft.files() }, message: message.value, ...(verb === "apply" ? options.values() : {}), ...confirmation, ...overwrite,
      if_revision: draft.version[1], if_digest: own.digest, if_base_digest: own.base_digest,
    };
    idempotencyKey ||= crypto.randomUUID();
    const enable = busy(apply, prepare);
    const { edits } = draft;
    const leave = toRollout(result);
    try {
      await send("POST", `${CFG}/${verb}`, body, { headers: { "Idempotency-Key": idempotencyKey } });
      if (edits !== draft.edits) return show(result, banner("warn", "The text that you planned was submitted", ["The edits that you made afterwards have not been applied."]));
      forget();
      draft.dirty = false;
      live.renew(); // no event announces the start of a staged rollout or a migration
      leave();
    } catch (problem) {
      if (!UNKNOWN_OUTCOME.has(problem.code)) idempotencyKey = "";
      if (problem.code === "conflict") planned = null;
      show(failure, problemDetails(problem));
      enableButtons();
      enable(planButton);
    }
  }
  const note = who.role !== "administrator" && !isTeam(who) && h("span", { class: "quiet" }, "Only administrators can apply a change.");
  return { invalidate, below: [options.element, buttons(planButton)], element: card("Review and apply", result, failure, field("Message", message), buttons(apply, !isTeam(who) && prepare, note)) };
}

export async function change(main, { who }) {
  const readonly = who.role === "viewer" && !isTeam(who);
  const [active, editor, schema] = await Promise.all([activeDocument(), loadEditor(), get(`${CFG}/schema`).then((response) => response.schema, () => null)]);
  const [intro, alert] = [h("span", {}), h("div", { role: "alert" })];
  const draft = new Draft(who, (file, changed) => editor(file, { changed, schema, readonly }), () => { plan.invalidate(); describe(); });
  let restarting = false;

  const restart = async () => {
    if (restarting) return;
    restarting = true;
    const { edits } = draft;
    try {
      const latest = await activeDocument();
      if (edits !== draft.edits) return conflict.check(); // keep what was typed during the request
      conflict.clear();
      draft.start(latest);
      describe();
    } catch (problem) {
      show(alert, trouble(problem));
    } finally {
      restarting = false;
    }
  };
  const conflict = conflictWarning(draft, restart);
  const plan = planning(draft, who, conflict);
  const describe = () => {
    const revision = draft.version[1];
    show(intro, revision ? `This is revision ${revision}${draft.dirty ? " with your edits" : ""}. ` : "No revision is active yet. Write the first document, or upload its files. ",
      readonly && "Viewers can read the document but cannot change it.",
      draft.dirty && revision > 0 && h("button", { class: "plain", onclick: restart }, "Discard edits"));
  };
  const upload = async (files) => {
    try {
      const read = await chosen(files);
      show(alert);
      if (read.length) draft.put(read);
    } catch (problem) {
      show(alert, trouble(problem));
    }
  };
  const picker = h("input", { type: "file", multiple: true, hidden: true, "aria-label": "Files to upload", accept: ".yaml,.yml,.json,.jsonc", onchange: async () => {
    await upload(picker.files);
    picker.value = ""; // so that the same file can be chosen again
  } });
  if (!draft.resume()) draft.start(active);
  describe();
  show(main, heading("Change", { about: intro }), conflict.element, alert,
    card(["Document", buttons(!readonly && [picker, h("button", { onclick: () => picker.click(), title: "The uploaded files together form one document, which replaces the text below" }, "Upload files")])], draft.element,
      !readonly && [h("p", {}, h("small", {}, "Ctrl+Space suggests keys and values, and Ctrl+F searches. To leave the editor, press Escape and then Tab.")), plan.below]),
    !readonly && plan.element);
  if (!readonly) {
    main.addEventListener("dragover", (event) => event.preventDefault());
    main.addEventListener("drop", (event) => { event.preventDefault(); upload(event.dataTransfer.files); });
  }
  const unlisten = live.listen((event) => event?.kind !== "server" && conflict.check());
  conflict.check();
  return () => { unlisten(); draft.close(); };
}
