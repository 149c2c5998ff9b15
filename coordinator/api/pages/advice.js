// The coordinator words its advice for the command line. This module words it for the pages.

const CONTROLS = new Map(Object.entries({
  urgent: "Urgent", now: "Ignore the schedule", replace: "Replace the rollout in progress", stages: "Stages", by: "Stage unit",
  window: "Maintenance window", confirm: "Minutes to confirm", "auto-revert": "Revert automatically", prepare: "Prepare",
}));
const BUTTONS = { abort: "Undo", "resume --now": "Restart now", resume: "Resume", retry: "Retry", skip: "Skip the wait" };
const ASKED_BY_THE_PAGE = /; (?:to confirm|if the removals are intended), add --(?:overwrite|allow-removals \d+)/g;
const COMMAND = /run `tiercast rollout (abort|resume --now|resume|retry|skip)`/g;
// An option counts only after a word of advice, because other texts can quote the command line of a program.
const OPTION = /(^|\b(?:add|pass|use|with|without|omit|or|and) )(?:`--([a-z-]+)([^`]*)`|--([a-z-]+)( '[^']*'| \d[\d,%a-z]*\b)?)/g;

function option(whole, lead, quotedName, quotedValue, plainName, plainValue) {
  const [name, value, isAddition] = [quotedName ?? plainName, quotedValue ?? plainValue ?? "", lead === "add " || lead === "pass "];
  if (!CONTROLS.has(name) || value.includes("--")) return isAddition ? `use the command line with \`--${name}${value}\`` : whole;
  const control = `“${CONTROLS.get(name)}”`;
  if (!isAddition) return lead + control + value;
  return value ? `set ${control} to${value}` : `choose ${control}`;
}

// A whole command stays as it is, unless a button does the same.
export const forThePages = (text) => text.replace(ASKED_BY_THE_PAGE, "").replace(COMMAND, (_, action) => `click “${BUTTONS[action]}” on the Rollout page`).replace(OPTION, option);
