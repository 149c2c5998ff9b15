// The files that the user is editing, the revision that they are based on, and the options for their rollout.

import { CFG, send } from "./api.js";
import { banner, card, trouble } from "./components.js";
import { difference } from "./difference.js";
import { h, show } from "./dom.js";
import { live } from "./live.js";
import { guardEdits } from "./unsaved.js";

let unapplied = null; // edits with their author, which survive navigation and an expired session
guardEdits(document.body, () => Boolean(unapplied));
const inputsByOwner = new Map(); // the rollout options and the message, which survive in the same way

export function forget() {
  unapplied = null;
  inputsByOwner.clear();
}

const isNewer = ([generation, revision], [other, before]) => generation > other || (generation === other && revision > before);

export class Draft {
  edits = 0;
  editors = [];
  element = h("div", {});

  // `createEditor(file, changed)` returns an editor, and `changed` is called after every edit.
  constructor(who, createEditor, changed) {
    Object.assign(this, { createEditor, changed, owner: `${who.domain}/${who.name}` });
    this.inputs = inputsByOwner.get(this.owner) ?? {};
    inputsByOwner.set(this.owner, this.inputs);
  }

  clearInputs() {
    for (const name of Object.keys(this.inputs)) delete this.inputs[name];
  }

  start({ files, version }) {
    this.version = version;
    this.put(files);
    this.dirty = false;
    unapplied = null;
  }

  resume() {
    if (unapplied?.owner !== this.owner) return false;
    this.version = unapplied.version;
    this.put(unapplied.files());
    return true;
  }

  put(files) {
    this.close();
    this.editors = files.map((file) => this.createEditor(file, () => this.edited()));
    show(this.element, this.editors.map((editor) => editor.element));
    this.edited();
  }

  edited() {
    this.edits += 1;
    this.dirty = true;
    unapplied = { owner: this.owner, version: this.version, files: () => this.files() };
    this.changed();
  }

  files() {
    return this.editors.map((editor) => editor.file());
  }

  mark(findings) {
    this.editors.forEach((editor, index) => editor.mark(findings.filter(({ file }) => (file ? file === editor.name : index === 0))));
  }

  close() {
    for (const editor of this.editors) editor.close();
  }
}

// Warns when another revision becomes active during editing, and offers the ways to continue.
export function conflictWarning(draft, restart, discard) {
  const element = h("div", { role: "status" });
  let reported = "";
  const check = (active = live.state?.version) => {
    if (!active || !isNewer(active, draft.version)) return;
    if (!draft.dirty) return restart();
    if (reported === String(active)) return;
    reported = String(active);
    const [old, fresh] = [draft.version[1], active[1]];
    const comparison = h("div", {});
    const compare = async () => show(comparison, await send("POST", `${CFG}/diff`, { old: { revision: old }, new: { revision: fresh } })
      .then((result) => card(`Changes from revision ${old} to ${fresh}`, difference(result.difference, result.text)), trouble));
    const keep = () => { draft.version = active; draft.edited(); show(element); };
    show(element, banner("warn", `Revision ${fresh} became active while you were editing`,
      [`Your text is based on revision ${old}. If you keep your text, the plan shows which changes of revision ${fresh} your text would undo.`],
      h("button", { onclick: compare }, "Show its changes"), h("button", { onclick: discard }, `Discard my edits and load revision ${fresh}`), h("button", { onclick: keep }, "Keep my text")), comparison);
  };
  return { element, check, clear: () => { reported = ""; show(element); } };
}
