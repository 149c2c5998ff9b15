// The document editor: CodeMirror with YAML highlighting, search, completion and validation errors.

import { complete } from "./complete.js";
import { withCode } from "./components.js";
import { h, show } from "./dom.js";

const THEME = {
  "&": { maxHeight: "52vh", fontSize: "13px", color: "var(--text)" },
  "&.cm-focused": { outline: "2px solid var(--link)", borderRadius: "5px" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.5", minHeight: "160px" },
  ".cm-content": { caretColor: "var(--text)" },
  ".cm-gutters": { background: "var(--raised)", color: "var(--quiet)", border: "none", borderRadius: "5px 0 0 5px" },
  ".cm-activeLineGutter": { background: "var(--busy-tint)", color: "var(--text)" },
  ".cm-selectionMatch": { background: "var(--quiet-tint)" },
  ".cm-searchMatch": { background: "var(--warn-tint)", outline: "1px solid var(--warn-fill)" },
  ".cm-searchMatch-selected": { outlineWidth: "2px" },
  ".cm-panels, .cm-tooltip": { background: "var(--raised)", color: "var(--text)", borderColor: "var(--line)" },
  ".cm-textfield, .cm-button, .cm-panel.cm-search [name=close]": { background: "var(--ground)", color: "var(--text)", fontSize: "13px", borderRadius: "4px" },
  ".cm-tooltip-autocomplete ul li[aria-selected]": { background: "var(--busy-tint)", color: "var(--text)" },
  // CodeMirror draws its marks with inline images, which the content security policy blocks.
  ".cm-lintRange": { background: "var(--tint)", textDecoration: "underline wavy var(--fill)", textUnderlineOffset: "3px" },
  ".cm-lint-marker": { content: "normal", width: "10px", height: "10px", margin: "3px 0 0", borderRadius: "50%", background: "var(--fill)" },
  ".cm-lintRange-error, .cm-lint-marker-error": { "--fill": "var(--bad-fill)", "--tint": "var(--bad-tint)" },
  ".cm-lintRange-warning, .cm-lint-marker-warning": { "--fill": "var(--warn-fill)", "--tint": "var(--warn-tint)" },
  ".cm-completionDetail": { color: "var(--quiet)", fontStyle: "normal", marginLeft: "1.5ch" },
};

function highlighting({ HighlightStyle, syntaxHighlighting, tags }) {
  return syntaxHighlighting(HighlightStyle.define([
    { tag: tags.propertyName, color: "var(--busy)" },
    { tag: tags.string, color: "var(--good)" },
    { tag: [tags.labelName, tags.typeName, tags.keyword], color: "var(--magenta)" },
    { tag: [tags.comment, tags.punctuation, tags.meta], color: "var(--quiet)" },
  ]));
}

function completions(schema) {
  return ({ state: { doc }, pos, explicit }) => {
    const line = doc.lineAt(pos);
    const { word, options } = complete(schema, doc.toJSON(), [line.number - 1, pos - line.from]);
    if (!options.length || (!word && !explicit)) return null;
    const hasColon = doc.sliceString(pos, pos + 1) === ":";
    const option = ({ text, about }) => ({ label: text.replace(/: $/, ""), apply: hasColon ? undefined : text, detail: about });
    return { from: pos - word.length, filter: false, options: options.map(option) };
  };
}

// Underlines the word at which a finding points.
function diagnostic(doc, { line: number, column = 1, severity, message, hint }) {
  const line = doc.line(Math.min(number, doc.lines));
  const start = Math.min(Math.max(column - 1, 0), line.length);
  const length = line.text.slice(start).match(/^[^\s,\]}]*/)[0].length;
  return { from: line.from + start, to: line.from + start + length, severity, message: hint ? `${message} (${hint})` : message };
}

// When Chromium itself replaces highlighted text, it adds inline styles, which the content security policy blocks.
function replaceSelection(event, view) {
  const { state } = view;
  if (event.inputType !== "insertText" || state.readOnly || state.selection.main.empty) return false;
  view.dispatch(state.replaceSelection(event.data ?? ""), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

function editor(cm, file, { changed = () => null, schema = null, readonly = false }) {
  const host = h("div", {});
  const findings = h("ul", { class: "findings" });
  // In a shadow root, CodeMirror uses constructed style sheets, which the content security policy allows.
  const root = host.attachShadow({ mode: "open" });
  const view = new cm.EditorView({ root, parent: root, doc: file.text, extensions: [
    cm.lineNumbers(), cm.lintGutter(), cm.highlightActiveLineGutter(), cm.highlightSpecialChars(), cm.highlightSelectionMatches(), cm.bracketMatching(),
    cm.history(), cm.search({ top: true }), cm.yaml(), highlighting(cm), cm.EditorView.theme(THEME), cm.EditorState.readOnly.of(readonly),
    schema && !readonly ? cm.autocompletion({ override: [completions(schema)], icons: false, interactionDelay: 0 }) : [],
    cm.keymap.of([{ key: "Tab", run: cm.acceptCompletion }, ...cm.defaultKeymap, ...cm.historyKeymap, ...cm.searchKeymap, cm.indentWithTab]),
    cm.EditorView.contentAttributes.of({ "aria-label": `Text of ${file.name}`, tabindex: "0" }),
    cm.EditorView.updateListener.of((update) => update.docChanged && changed()),
    cm.EditorView.domEventHandlers({ beforeinput: replaceSelection, drop: (event) => event.dataTransfer.files.length > 0 }), // the page handles dropped files
  ] });
  const reveal = (finding) => cm.EditorView.scrollIntoView(diagnostic(view.state.doc, finding).from, { y: "center" });
  const goTo = (finding) => {
    view.dispatch({ selection: { anchor: diagnostic(view.state.doc, finding).from }, effects: reveal(finding) });
    view.focus();
  };
  return {
    name: file.name,
    element: h("div", { class: "editor" }, h("h3", {}, file.name), host, findings),
    file: () => ({ name: file.name, text: view.state.doc.toString() }),
    close: () => view.destroy(),
    mark: (all) => {
      const sorted = all.toSorted((a, b) => (a.line ?? 0) - (b.line ?? 0));
      const located = sorted.filter((finding) => finding.line && finding.file);
      view.dispatch(cm.setDiagnostics(view.state, located.map((finding) => diagnostic(view.state.doc, finding))));
      const error = located.find((finding) => finding.severity === "error");
      if (error) view.dispatch({ effects: reveal(error) });
      show(findings, sorted.map((finding) => h("li", { class: finding.severity === "error" ? "bad" : "warn" },
        located.includes(finding) && h("button", { class: "plain", onclick: () => goTo(finding) }, `Line ${finding.line}`),
        ` ${finding.severity} ${finding.rule ?? ""}: `, withCode(finding.message), finding.hint && h("small", {}, " ", withCode(finding.hint)))));
    },
  };
}

// Loads CodeMirror, which only two pages need, and returns the function that creates an editor for a file.
export async function loadEditor() {
  const cm = await import("./codemirror.js");
  return (file, options) => editor(cm, file, options);
}
