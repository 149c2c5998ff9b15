// Tables. On a narrow screen, the style sheet turns each row into a block whose first cell is its title.

import { empty } from "./components.js";
import { h, redrawn, refresh } from "./dom.js";

const PAGE = 50;
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

function row(labels, cells) {
  return h("tr", { class: "row" }, labels.map((label, index) => {
    const content = cells[index];
    const cell = h("td", { "data-label": label, class: index === 0 && "name" }, content === "" ? null : content);
    if (/\S{25}|.{60}/.test(cell.textContent)) cell.classList.add("long");
    return cell;
  }));
}

function frame(caption, heads, rows) {
  return h("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": caption },
    h("table", { class: "stacked", "aria-label": caption }, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, rows)));
}

// `caption` names the table for screen readers. A column without a label holds actions.
export function table(caption, labels, rows, ifEmpty = empty("There are no entries")) {
  if (!rows.length) return ifEmpty;
  return frame(caption, labels.map((label) => (label ? h("th", { scope: "col" }, label) : h("td", {}))), rows.map((cells) => row(labels, cells)));
}

// A table that the user can sort and page through. Each column is [label, item => cell, item => sort key].
// `drawn` is called after each drawing.
export function sortableTable(caption, columns, { sortedBy, ifEmpty, drawn }) {
  const element = h("div", {});
  const labels = columns.map(([label]) => label);
  let [items, direction, page] = [[], 1, 0];

  const sort = () => {
    const [, , key] = columns[labels.indexOf(sortedBy)];
    const compare = ([a], [b]) => direction * (typeof a === "number" ? a - b : compareNames(a, b));
    return items.map((item) => [key(item), item]).sort(compare).map(([, item]) => item);
  };
  const head = (label) => (!label ? h("td", {}) : h("th", { scope: "col", "aria-sort": label === sortedBy && (direction > 0 ? "ascending" : "descending") },
    h("button", { "aria-label": `Sort by ${label.toLowerCase()}`, onclick: () => {
      [direction, sortedBy, page] = [label === sortedBy ? -direction : 1, label, 0];
      draw();
    } }, label)));
  const turn = (label, step, disabled) => h("button", { "aria-label": `${label} page`, disabled, onclick: () => { page += step; draw(); } }, label);

  function draw() {
    if (!items.length) return element.firstChild === ifEmpty || redrawn(element, ifEmpty);
    const last = Math.ceil(items.length / PAGE) - 1;
    page = Math.min(page, last);
    const visible = sort().slice(page * PAGE, (page + 1) * PAGE);
    refresh(element, frame(caption, labels.map(head), visible.map((item) => row(labels, columns.map(([, cell]) => cell(item))))),
      last > 0 && h("div", { class: "pager" }, h("span", { class: "quiet" }, `Page ${page + 1} of ${last + 1}`), turn("Previous", -1, page === 0), turn("Next", 1, page === last)));
    drawn?.();
  }
  return { element, draw: (newItems) => { items = newItems; draw(); } };
}
