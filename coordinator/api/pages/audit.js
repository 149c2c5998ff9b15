// The Audit log page: changes and rejected requests, with filters and an export.

import { ADMIN, get } from "./api.js";
import { buttons, card, empty, filters, heading, keepCurrent, select, textInput, tried } from "./components.js";
import { download, h, keepInAddress, redrawn, show } from "./dom.js";
import { table } from "./table.js";
import { badge, time } from "./words.js";

const PERIODS = [["", "All"], ["3600", "Last hour"], ["86400", "Last 24 hours"], ["604800", "Last 7 days"], ["2592000", "Last 30 days"]];
// A spreadsheet runs a cell that starts with one of these characters as a formula. Depending on the locale, it also
// starts a new cell after a semicolon or a tab, and then ignores our quotes.
const FORMULA = /(^|[;\t\r\n])(?=[\s"]*[=+\-@＝＋－＠])/g;

const csvCell = (value) => `"${String(value).replace(FORMULA, "$1'").replaceAll('"', '""')}"`;

function csv(entries) {
  const rows = entries.map(({ number, at, who, source, verb, outcome, detail }) => [number, new Date(at * 1000).toISOString(), who, source, verb, outcome, detail].map(csvCell));
  return `\ufeff${[["number", "time", "account", "source", "operation", "outcome", "detail"], ...rows].map((row) => `${row.join(",")}\r\n`).join("")}`;
}

export async function audit(main, { query }) {
  const inputs = {
    who: textInput({ type: "search", value: query.get("who") ?? "" }),
    verb: textInput({ type: "search", value: query.get("verb") ?? "", placeholder: "secrets, or cfg.apply" }),
    outcome: select([["", "Any"], ["ok", "Succeeded"], ["refused", "Rejected"]], query.get("outcome")),
    period: select(PERIODS, query.get("period")),
  };
  const [list, alert] = [h("div", {}), h("div", { role: "alert" })];
  const values = () => Object.fromEntries(Object.entries(inputs).map(([name, input]) => [name, input.value.trim()]));
  const page = (before, limit) => {
    const { period, ...others } = values();
    return get(`${ADMIN}/audit`, { ...others, since: period && Math.floor(Date.now() / 1000 - period), before, limit });
  };
  let [latest, displayed] = [0, { entries: [] }];

  async function load(before = 0, earlier = []) {
    const request = (latest += 1);
    const response = await page(before, 100);
    if (request !== latest) return;
    draw({ ...response, entries: [...earlier, ...response.entries] });
  }
  async function addNewEntries() {
    const request = latest;
    const response = await page(0, 100);
    const newest = displayed.entries[0]?.number ?? -1;
    const fresh = response.entries.filter(({ number }) => number > newest);
    if (request !== latest || !fresh.length) return;
    draw(fresh.length === response.entries.length ? response : { ...displayed, entries: [...fresh, ...displayed.entries] });
  }
  function draw(response) {
    const { entries } = (displayed = response);
    redrawn(list, table("Audit log", ["Time", "Outcome", "Account", "Source", "Operation", "Detail"], entries.map((entry) =>
      [time(entry.at), entry.outcome === "ok" ? badge("ok") : h("span", { class: "state bad" }, entry.outcome), entry.who, entry.source, h("code", {}, entry.verb), entry.detail]), empty(response.more ? "None of the newest entries matches these filters" : "No entry matches these filters")),
    buttons(response.more && h("button", { onclick: tried(alert, () => load(response.next, entries)) }, "Load older entries")));
  }
  const exportAll = async () => {
    const entries = [];
    for (let response = { more: true, next: 0 }; response.more;) {
      response = await page(response.next, 1000);
      entries.push(...response.entries);
    }
    download("tiercast-audit.csv", csv(entries), "text/csv");
  };
  for (const input of Object.values(inputs)) input.addEventListener("change", tried(alert, () => { keepInAddress(values()); return load(); }));
  await load();
  show(main, heading("Audit log", { actions: h("button", { onclick: tried(alert, exportAll) }, "Export as CSV") }),
    filters([["Account", inputs.who], ["Operation", inputs.verb], ["Outcome", inputs.outcome], ["Period", inputs.period]]), alert, card("", list));
  return keepCurrent(main, addNewEntries);
}
