// The Change page: edit the active document or upload files, review the plan, and then prepare or apply it.

import { CFG, get } from "./api.js";
import { banner, buttons, card, heading, tried, trouble } from "./components.js";
import { h, show, toRollout } from "./dom.js";
import { Draft, conflictWarning, forget } from "./draft.js";
import { loadEditor } from "./editor.js";
import { live } from "./live.js";
import { preparedNotices } from "./prepared_notices.js";
import { isTeam, review } from "./review.js";
import { chosen } from "./text.js";
import { mayDiscard } from "./unsaved.js";

async function activeDocument() {
  try {
    const { files, revision } = await get(`${CFG}/revisions/active/document`);
    return { files, version: revision?.version ?? [0, 0] };
  } catch (problem) {
    if (problem.status !== 404) throw problem;
    return { files: [{ name: "system.yaml", text: "" }], version: [0, 0] };
  }
}

function draftReview(draft, who, conflict) {
  const onPlan = ({ findings = [], base }) => {
    draft.mark(findings);
    conflict.check(base);
    return draft.editors.map((editor) => editor.name);
  };
  const onSubmit = () => {
    const [{ edits }, leave] = [draft, toRollout(draft.element)];
    return () => {
      if (edits !== draft.edits) return banner("warn", "The text that you planned was submitted", ["The edits that you made afterwards have not been applied."]);
      forget();
      draft.dirty = false;
      leave();
    };
  };
  return review(who, { source: () => ({ files: draft.files() }), baseRevision: () => draft.version[1], inputs: draft.inputs, onPlan, onSubmit }, { mayPrepare: true });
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
  const discard = async () => {
    if (!(await mayDiscard(document.body))) return;
    draft.clearInputs();
    plan.fill();
    await restart();
  };
  const conflict = conflictWarning(draft, restart, discard);
  const plan = draftReview(draft, who, conflict);
  const describe = () => {
    const revision = draft.version[1];
    show(intro, revision ? `This is revision ${revision}${draft.dirty ? " with your edits" : ""}. ` : "No revision is active yet. Write the first document, or upload its files. ",
      readonly && "Viewers can read the document but cannot change it.",
      draft.dirty && revision > 0 && h("button", { class: "plain", onclick: discard }, "Discard edits"));
  };
  const upload = async (files) => {
    try {
      const read = await chosen(files);
      show(alert);
      if (read.length && await mayDiscard(document.body, "The uploaded files replace your edits, which have not been applied.")) draft.put(read);
    } catch (problem) {
      show(alert, trouble(problem));
    }
  };
  const notices = preparedNotices(who, tried(alert, async (revision) => {
    const { files } = await get(`${CFG}/revisions/${revision}/document`);
    if (await mayDiscard(document.body, `Revision ${revision} replaces your edits, which have not been applied.`)) draft.put(files);
  }));
  const picker = h("input", { type: "file", multiple: true, hidden: true, "aria-label": "Files to upload", accept: ".yaml,.yml,.json,.jsonc", onchange: async () => {
    await upload(picker.files);
    picker.value = ""; // so that the same file can be chosen again
  } });
  if (!draft.resume()) draft.start(active);
  describe();
  show(main, heading("Change", { about: intro }), notices.element, conflict.element, alert,
    card(["Document", buttons(!readonly && [picker, h("button", { onclick: () => picker.click(), title: "The uploaded files together form one document, which replaces the text below" }, "Upload files")])], draft.element,
      !readonly && [h("p", {}, h("small", {}, "Ctrl+Space suggests keys and values, and Ctrl+F searches. To leave the editor, press Escape and then Tab.")), plan.options]),
    !readonly && card("Review and apply", plan.result));
  if (!readonly) {
    main.addEventListener("dragover", (event) => event.preventDefault());
    main.addEventListener("drop", (event) => { event.preventDefault(); upload(event.dataTransfer.files); });
  }
  const unlisten = live.listen((event) => event?.kind !== "server" && conflict.check());
  conflict.check();
  return () => { unlisten(); plan.stop(); notices.stop(); draft.close(); };
}
