// A change: the active document or files of one's own, findings beside their lines, the plan, then prepare or apply.

import { CFG, get, send } from "./api.js";
import { agreed } from "./confirm.js";
import { difference } from "./difference.js";
import { busy, field, h, onwards, show, trouble } from "./dom.js";
import { editor } from "./editor.js";
import { live } from "./live.js";
import { chosen } from "./text.js";

const STEPS = "This is applied in several steps";
const VERDICTS = { direct: "This can be applied", unchanged: "Nothing would change", refused: "This is refused" };
const UNKNOWN = new Set(["unknown_outcome", "lost"]);
const START = { name: "system.yaml", text: "" };

let kept = null; // edits that were not applied, with their author: they outlive other pages, and a session that ends
addEventListener("beforeunload", (event) => { if (kept) event.preventDefault(); });
export function forget() { kept = null; }

async function latest(revision) {
  try {
    const { files, revision: found } = await get(`${CFG}/revisions/${revision}/document`);
    return { files, version: found?.version ?? [0, 0] };
  } catch (problem) {
    if (problem.status !== 404) throw problem;
    return { files: [START], version: [0, 0] };
  }
}

const newer = ([generation, revision], [other, before]) => generation > other || (generation === other && revision > before);

// What is wrong; findings that stand beside the text are not said twice.
function problems(found, beside = []) {
  const others = (found.findings ?? []).filter((one) => one.file && !beside.includes(one.file));
  return [trouble(found), others.length > 0 && h("ul", {}, others.map((one) => h("li", {}, `${one.file}: ${one.message}`, one.hint && h("small", {}, ` ${one.hint}`))))];
}

// The files that are edited, and the revision below them.
class Draft {
  edits = 0;
  shown = [];
  element = h("div", {});

  constructor(who, schema, changed) {
    Object.assign(this, { who, schema, changed, owner: `${who.domain}/${who.name}` });
  }

  start({ files, version }) {
    this.version = version;
    this.put(files);
    this.dirty = false;
    kept = null;
  }

  resume() {
    if (kept?.owner !== this.owner) return false;
    this.version = kept.version;
    this.put(kept.files());
    return true;
  }

  put(files) {
    this.shown = files.map((file) => editor(file, () => this.edited(), this.schema, this.who.role === "viewer"));
    show(this.element, this.shown.map((one) => one.element));
    this.edited();
  }

  edited() {
    this.edits += 1;
    this.dirty = true;
    kept = { owner: this.owner, version: this.version, files: () => this.files() };
    this.changed();
  }

  files() {
    return this.shown.map((one) => one.file());
  }

  mark(findings) {
    for (const one of this.shown) one.mark(findings.filter((finding) => !finding.file || finding.file === one.name));
  }
}

// Says that another revision has become active below the edits, and offers what can be done about it.
function overtaken(draft, restart) {
  const place = h("div", { role: "status" });
  const told = h("div", {});
  let shown = "";
  const look = async (now = live.state?.version) => {
    if (!now || !newer(now, draft.version)) return;
    if (!draft.dirty) return restart();
    if (shown === String(now)) return;
    shown = String(now);
    const [old, fresh] = [draft.version[1], now[1]];
    const compare = async () => {
      const found = await send("POST", `${CFG}/diff`, { old: { revision: old }, new: { revision: fresh } }).catch((problem) => problem);
      show(told, found.text === undefined ? trouble(found) : difference(found.text));
    };
    const keep = () => { draft.version = now; draft.edited(); show(place); show(told); };
    show(place, h("div", { class: "trouble" }, h("p", {}, `Revision ${fresh} is active meanwhile. This text is revision ${old} with your edits.`),
      h("div", { class: "buttons" }, h("button", { onclick: compare }, `What ${fresh} changed`), h("button", { onclick: restart }, `Edit ${fresh} instead`),
        h("button", { onclick: keep }, "Keep this text")), h("p", { class: "quiet" }, `If you keep it, the plan shows what it would take back of revision ${fresh}.`), told));
  };
  return { place, look, clear: () => { shown = ""; show(place); show(told); } };
}

function words() {
  const message = h("input", { placeholder: "what it is for", maxlength: 1000 });
  const stages = h("input", { placeholder: "1, 10%, site:west, rest", spellcheck: "false" });
  const minutes = h("input", { type: "number", min: "0", step: "any" });
  const element = [field("Message", message), h("details", {}, h("summary", {}, "Carefully"),
    field("Stages", stages, "One part of the servers after the other; it stops at the first failure. Empty: all at once."),
    field("Minutes to confirm", minutes, "Without a confirmation on the overview within this time, the revision before comes back."))];
  const asked = (verb) => {
    const wanted = stages.value.split(",").map((one) => one.trim()).filter(Boolean);
    return {
      message: message.value,
      ...(verb === "apply" && wanted.length ? { stages: wanted } : {}),
      ...(verb === "apply" && minutes.valueAsNumber > 0 ? { confirm_s: minutes.valueAsNumber * 60 } : {}),
    };
  };
  return { element, asked };
}

// Plan, then prepare or apply what was planned.
function carrying(draft, who, asked, ahead) {
  const told = h("section", { "aria-live": "polite" });
  const prepare = h("button", { disabled: true, onclick: () => carryOut("prepare") }, "Prepare");
  const apply = h("button", { class: "main", disabled: true, onclick: () => carryOut("apply") }, "Apply");
  const look = h("button", { onclick: plan }, "Plan");
  let planned = null;
  let key = ""; // of a request whose answer was lost: sent again, it is not done twice

  const verdict = () => (planned.verdict === "refused" && planned.steps?.length ? STEPS : planned.verdict);
  const onlySource = () => verdict() === "unchanged" && planned.findings?.some((finding) => finding.rule === "S01");
  const allowed = () => {
    const may = Boolean(planned) && who.role === "administrator" && (["direct", STEPS].includes(verdict()) || onlySource());
    apply.disabled = !may;
    prepare.disabled = !may || verdict() !== "direct";
  };
  const stale = () => {
    if (planned) show(told, h("p", { class: "quiet" }, "The text has changed: plan again."));
    planned = null;
    key = "";
    allowed();
  };

  async function plan() {
    const { edits } = draft;
    show(told, h("p", { class: "quiet" }, "Planning."));
    const ready = busy(look);
    try {
      const found = await send("POST", `${CFG}/plan`, { source: { files: draft.files() } });
      if (edits !== draft.edits) return show(told, h("p", { class: "quiet" }, "The text has changed: plan again."));
      planned = found;
      draft.mark(planned.findings);
      show(told, h("h2", {}, VERDICTS[verdict()] ?? verdict()), difference(planned.text));
      ahead.look(planned.base);
    } catch (problem) {
      draft.mark(problem.findings ?? []);
      show(told, problems(problem, draft.shown.map((one) => one.name)));
    } finally {
      ready(look);
      told.scrollIntoView({ block: "nearest" });
      allowed();
    }
  }

  async function carryOut(verb) {
    const mine = planned;
    const fields = verb === "apply" ? await agreed(mine) : {};
    if (!fields || planned !== mine) return;
    const body = { source: { files: draft.files() }, ...asked(verb), ...fields, if_revision: draft.version[1], if_digest: mine.digest, if_base_digest: mine.base_digest };
    key ||= crypto.randomUUID();
    const ready = busy(apply, prepare);
    const { edits } = draft;
    const leave = onwards(told);
    try {
      await send("POST", `${CFG}/${verb}`, body, { headers: { "Idempotency-Key": key } });
      if (edits !== draft.edits) return show(told, h("p", {}, "The text was sent as it was planned. What was typed since is here alone."));
      forget();
      draft.dirty = false;
      live.renew(); // no event says that stages or steps have begun
      leave();
    } catch (problem) {
      if (!UNKNOWN.has(problem.code)) key = "";
      if (problem.code === "conflict") planned = null; // it must be planned anew
      show(told, problems(problem));
      allowed();
      ready(look);
    }
  }
  return { told, stale, buttons: h("div", { class: "buttons" }, look, prepare, apply) };
}

export async function change(main, { who }) {
  const viewer = who.role === "viewer";
  const [active, schema] = await Promise.all([latest("active"), get(`${CFG}/schema`).then((found) => found.schema, () => null)]); // without a schema nothing is completed
  const intro = h("p", { class: "quiet" });
  const wrong = h("div", { role: "alert" });
  let carried = null;
  const draft = new Draft(who, schema, () => { carried?.stale(); told(); });
  let reading = false;
  const restart = async () => {
    if (reading) return;
    reading = true;
    const { edits } = draft;
    try {
      const found = await latest("active");
      if (edits !== draft.edits) return ahead.look(); // what was typed meanwhile stays
      ahead.clear();
      draft.start(found);
      told();
    } catch (problem) {
      show(wrong, trouble(problem));
    } finally {
      reading = false;
    }
  };
  const ahead = overtaken(draft, restart);
  const { element, asked } = words();
  carried = carrying(draft, who, asked, ahead);

  const told = () => {
    const revision = draft.version[1];
    const what = !revision ? "No revision is active yet. Write the first document, or choose its files." : `This is revision ${revision}${draft.dirty ? " with your edits" : ""}.`;
    show(intro, what, !viewer && " Ctrl+Space shows what may stand at the cursor; Escape, then Tab, leaves the text. ",
      draft.dirty && revision > 0 && h("button", { class: "plain", onclick: restart }, "Discard the edits"));
  };
  const take = async (files) => {
    try {
      const read = await chosen(files);
      show(wrong);
      if (read.length) draft.put(read);
    } catch (problem) {
      show(wrong, trouble(problem));
    }
  };
  const upload = h("input", { type: "file", multiple: true, accept: ".yaml,.yml,.json", onchange: async () => {
    await take(upload.files);
    upload.value = ""; // the same file can be chosen again once it has changed
  } });
  if (!draft.resume()) draft.start(active);
  told();
  show(main, h("h1", {}, "Change"), intro, ahead.place,
    !viewer && field("Files", upload, "They take the place of the text below. Several files make one document."), wrong, draft.element,
    viewer ? h("p", { class: "quiet" }, "Viewers can read this, and plan nothing.") : [element, carried.buttons, carried.told]);
  if (!viewer) {
    main.addEventListener("dragover", (event) => event.preventDefault());
    main.addEventListener("drop", (event) => { event.preventDefault(); take(event.dataTransfer.files); });
  }
  const stop = live.listen((event) => event?.kind !== "server" && ahead.look());
  ahead.look();
  return stop;
}
