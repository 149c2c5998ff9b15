// Displays the names, values and remaining times of keys, and the difference between two values.

import { onDemand } from "./components.js";
import { h, redrawn } from "./dom.js";
import { readKey } from "./key_store.js";
import { changedLines, splitLines } from "./line_diff.js";
import { age, count, size, time } from "./words.js";

const CONTEXT_LINES = 2;
const CONTEXT_CHARACTERS = 60; // of a long line, on each side of its changed part
const OPEN_CHARACTERS = 20_000; // larger values are compared only on request

// Escapes control characters, because a browser would hide them.
export const visible = (text) => text.replace(/[\0-\x08\n-\x1f\x7f]/g, (character) => ({ "\n": "\\n", "\r": "\\r" })[character] ?? `\\x${character.charCodeAt(0).toString(16).padStart(2, "0")}`);

export const sizeOf = ({ value, encoding }) => (encoding ? atob(value).length : new TextEncoder().encode(value).length);

// Stands for a value that may hold a field that the schema marks writeOnly.
export const masked = () => h("span", { class: "quiet", title: "The schema marks this value writeOnly" }, "Masked");

export function valueBlock({ value, encoding, is_secret: isSecret }) {
  if (isSecret) return h("p", {}, masked());
  if (!value) return h("span", { class: "quiet" }, "Empty ");
  return [h("pre", { class: "wrapped", tabindex: 0 }, value.split(/\r?\n/).map(visible).join("\n")), encoding && h("small", {}, "Binary, shown as base64 ")];
}

// `item` is an entry of a listing. A value that is not short is read when the user asks for it.
export function valueCell(item, button) {
  if (item.is_secret) return masked();
  if (typeof item.short_value === "string") return item.short_value ? h("code", { class: "short" }, visible(item.short_value)) : h("span", { class: "quiet" }, "Empty");
  const cell = h("div", {});
  const hide = () => redrawn(cell, button("Show", async () => {
    const current = await readKey(item.key, item.encoding);
    if (!current) throw { detail: "This key has been deleted" };
    redrawn(cell, valueBlock(current), button("Hide", hide));
  }), item.size_bytes !== undefined && h("small", {}, ` ${size(item.size_bytes)}`));
  hide();
  return cell;
}

// `summary` is an entry of a listing. Without a lease, a key never expires.
export function expiry({ lease, left_s: seconds = null }) {
  if (!lease) return null;
  if (seconds === null) return "With its lease";
  const moment = time(Date.now() / 1000 + seconds);
  return h("time", { datetime: moment.dateTime, title: moment.textContent }, `in ${age(seconds)}`);
}

const lineText = (line) => visible(line.replace(/\n$/, ""));
const removedLine = (...parts) => h("del", {}, "- ", parts);
const addedLine = (...parts) => h("ins", {}, "+ ", parts);

// Marks the part of a line that has changed, and shortens the rest of a long line.
function replacedLine(oldLine, newLine) {
  const [before, after] = [oldLine, newLine].map((line) => lineText(line).match(/[\p{L}\p{N}]+|./gsu) ?? []);
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;
  const [start, end] = [before.slice(0, head), before.slice(before.length - tail)].map((words) => [...words.join("")]);
  const parts = (words) => [start.length > CONTEXT_CHARACTERS && "…", start.slice(-CONTEXT_CHARACTERS).join(""),
    h(head + tail ? "mark" : "span", {}, words.slice(head, words.length - tail).join("")), end.slice(0, CONTEXT_CHARACTERS).join(""), end.length > CONTEXT_CHARACTERS && "…"];
  return [removedLine(parts(before)), addedLine(parts(after))];
}

function unchangedLines(lines, isFirst, isLast) {
  const [head, tail] = [isFirst ? 0 : CONTEXT_LINES, isLast ? 0 : CONTEXT_LINES];
  const rows = (some) => some.map((line) => h("span", {}, `  ${lineText(line)}`));
  const omitted = lines.length - head - tail;
  return omitted <= 1 ? rows(lines) : [rows(lines.slice(0, head)), h("span", { class: "quiet" }, `  … ${count(omitted, "unchanged line")}`), rows(lines.slice(head + omitted))];
}

function textDifference(oldText, newText) {
  const hasOnlyCrlf = ![oldText, newText].some((text) => /(?<!\r)\n/.test(text)); // then the endings are no difference, and stay hidden
  const [before, after] = [oldText, newText].map((text) => splitLines(text).map((line) => (hasOnlyCrlf ? line.replace("\r\n", "\n") : line)));
  const block = h("pre", { class: "wrapped difference", tabindex: 0 });
  let position = 0;
  const append = (rows) => rows.flat().forEach((row) => block.append(row));
  for (const { from, to, newFrom, newTo } of changedLines(before, after)) {
    append(unchangedLines(before.slice(position, from), !block.hasChildNodes(), false));
    append(to - from === 1 && newTo - newFrom === 1 ? replacedLine(before[from], after[newFrom])
      : [before.slice(from, to).map((line) => removedLine(lineText(line))), after.slice(newFrom, newTo).map((line) => addedLine(lineText(line)))]);
    position = to;
  }
  append(unchangedLines(before.slice(position), false, true));
  const endsDiffer = oldText && newText && oldText.endsWith("\n") !== newText.endsWith("\n");
  return [block, endsDiffer && h("small", {}, `The line break at the end is ${newText.endsWith("\n") ? "added" : "removed"}.`), !newText && h("small", {}, "The new value is empty.")];
}

// Shows how `after` differs from `before`, or the whole of `after` if there is nothing to compare it with.
export function valueDifference(before, after) {
  if (before?.is_secret || after.is_secret) return h("p", {}, masked());
  if (before && before.value === after.value && before.encoding === after.encoding) return h("p", { class: "quiet" }, "The value is the same.");
  const isComparable = before && !before.encoding && !after.encoding;
  const draw = () => (isComparable ? textDifference(before.value, after.value) : valueBlock(after));
  const isLarge = after.value.length + (isComparable ? before.value.length : 0) > OPEN_CHARACTERS;
  return isLarge ? onDemand(`Show the ${isComparable ? "difference" : "value"} (${size(sizeOf(after))})`, async () => draw()) : draw();
}
