// The plan of a draft or of a prepared revision, with the buttons that carry out exactly what was planned.

import { CFG, UNKNOWN_OUTCOME, send } from "./api.js";
import { banner, buttons, field, trouble } from "./components.js";
import { agreed, overwriteAgreed } from "./confirm.js";
import { planDetails } from "./difference.js";
import { busy, h, show } from "./dom.js";
import { live } from "./live.js";
import { mayAdminister } from "./rights.js";
import { keepForActivation, readInputs, rolloutOptions } from "./rollout_options.js";

const VERDICTS = {
  direct: ["good", "This change can be applied"], migration: ["busy", "This change is applied as a migration in several steps"],
  source: ["good", "Only the source text changes; no role is affected"], unchanged: ["quiet", "Nothing would change"],
  early: ["warn", "The document is unchanged, but the waiting changes would start now"], refused: ["bad", "This change cannot be applied"],
  blocked: ["bad", "This change cannot be applied now"],
  overtaken: ["warn", "Another revision has become active", ["Choose above the document whether to keep your text, and click Plan again."]],
};

// A team applies only the section of its own application.
export const isTeam = (who) => !mayAdminister(who, "cfg") && who.deploys?.length > 0;

function verdictOf({ verdict, steps = [], findings = [], obstacles = [], forecast, base }, expectedRevision) {
  if (verdict === "refused" && !steps.length) return verdict;
  if (expectedRevision && base[1] > expectedRevision) return "overtaken";
  if (obstacles.length) return "blocked";
  if (verdict === "refused") return "migration";
  if (verdict === "unchanged" && forecast?.early) return "early";
  return verdict === "unchanged" && findings.some((finding) => finding.rule === "S01") ? "source" : verdict;
}

// Displays a problem with those of its findings that no editor displays.
function problemDetails(problem, editedNames = []) {
  const others = (problem.findings ?? []).filter(({ file }) => file && !editedNames.includes(file));
  return [trouble(problem), others.length > 0 && h("ul", {}, others.map(({ file, message, hint }) => h("li", {}, `${file}: ${message}`, hint && h("small", {}, ` ${hint}`))))];
}

const outdatesPlans = ({ kind, data }) => kind === "revision" || kind === "hold" || (kind === "stages" && data.now === "begun");

// `subject` describes what is planned:
// - `source()` returns the document, and `baseRevision()` the revision that it is based on, if that matters.
// - `inputs` holds the contents of the options and of the message, and follows what the user enters.
// - `onInput()` is called after each change of `inputs`.
// - `onPlan(response)` gets each plan or its problem, and returns the names of the files whose findings it displays.
// - `onSubmit()` is called before a request. The function that it returns is called after a success, and may return a notice.
export function review(who, subject, { mayPrepare = false } = {}) {
  const result = h("div", { "aria-live": "polite" }, h("p", { class: "quiet" }, "Click Plan to validate the document and see what would change."));
  const failure = h("div", { role: "alert" });
  const message = h("input", { placeholder: "Why are you making this change?", maxlength: 1000, oninput: () => { subject.inputs.message = message.value; subject.onInput?.(); } });
  const prepare = h("button", { disabled: true, onclick: () => submit("prepare"), title: "Send the revision to the servers and let them check it, without running it" }, "Prepare");
  const apply = h("button", { class: "main", disabled: true, onclick: () => submit("apply") }, "Apply");
  const planButton = h("button", { onclick: () => plan().then(() => result.firstChild.scrollIntoView({ block: "nearest" })) }, "Plan");
  const [options, mayApply] = [rolloutOptions(isTeam(who) ? who.deploys : null), mayAdminister(who, "cfg") || isTeam(who)];
  let [planned, changes, isSubmitting] = [null, 0, false];
  let idempotencyKey = ""; // kept after a lost response, so that a retry cannot apply the change twice

  const verdict = () => planned && verdictOf(planned, subject.baseRevision?.());
  const enableButtons = () => {
    apply.disabled = !mayApply || !["direct", "migration", "source", "early"].includes(verdict());
    prepare.disabled = !mayApply || verdict() !== "direct";
  };
  const outdated = (cause = "Your input") => show(result, h("p", { class: "quiet" }, `${cause} has changed. Click Plan again.`));
  const invalidate = (cause) => {
    if (planned) outdated(cause);
    [planned, idempotencyKey, changes] = [null, "", changes + 1];
    enableButtons();
  };
  const fill = () => {
    options.fill(subject.inputs);
    message.value = subject.inputs.message ?? "";
  };

  async function plan() {
    const before = changes;
    planned = null;
    enableButtons();
    show(failure);
    show(result, h("p", { class: "quiet" }, "Planning…"));
    const enable = busy(planButton);
    try {
      const response = await send("POST", `${CFG}/plan`, { source: subject.source(), ...options.values() });
      if (before !== changes) return outdated();
      planned = response;
      show(result, banner(...(VERDICTS[verdict()] ?? ["quiet", planned.verdict])), planDetails(planned));
      subject.onPlan?.(planned);
    } catch (problem) {
      show(result, problemDetails(problem, subject.onPlan?.(problem)));
    } finally {
      enable(planButton);
      enableButtons();
    }
  }

  async function submit(verb) {
    const [own, inputs] = [planned, readInputs(options.element)];
    const overwrite = await overwriteAgreed(own);
    const confirmation = overwrite && (verb === "apply" ? await agreed(own) : {});
    if (!confirmation || planned !== own) return;
    const body = {
      source: subject.source(), message: message.value, ...(verb === "apply" ? options.values() : inputs.replace && { replace: true }), ...confirmation, ...overwrite,
      if_revision: subject.baseRevision?.() ?? own.base[1], if_digest: own.digest, if_base_digest: own.base_digest,
    };
    idempotencyKey ||= crypto.randomUUID();
    const [enable, succeeded] = [busy(apply, prepare), subject.onSubmit()];
    try {
      isSubmitting = true;
      const response = await send("POST", `${CFG}/${verb}`, body, { headers: { "Idempotency-Key": idempotencyKey } });
      if (verb === "prepare") keepForActivation(response, { ...inputs, message: body.message });
      live.renew(); // no event announces a prepared revision
      planned = null;
      show(result, succeeded() || h("p", { class: "quiet" }, "The change was submitted."));
    } catch (problem) {
      if (!UNKNOWN_OUTCOME.has(problem.code)) idempotencyKey = "";
      if (problem.code === "conflict") invalidate("The system");
      show(failure, problemDetails(problem));
      enableButtons();
      enable(planButton);
    } finally {
      isSubmitting = false;
    }
  }
  options.element.addEventListener("input", () => {
    Object.assign(subject.inputs, readInputs(options.element));
    subject.onInput?.();
    invalidate();
  });
  fill();
  return {
    plan, invalidate, fill,
    stop: live.listen((event) => event && planned && !isSubmitting && !idempotencyKey && outdatesPlans(event) && invalidate("The system")),
    options: [options.element, buttons(planButton)],
    result: [result, failure, field("Message", message),
      buttons(apply, mayPrepare && !isTeam(who) && prepare, !mayApply && h("span", { class: "quiet" }, "Only administrators can apply a change."))],
  };
}
