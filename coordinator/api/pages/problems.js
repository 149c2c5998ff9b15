// The list of open problems, with which the Overview begins.

import { card, closedPages, link } from "./components.js";
import { h } from "./dom.js";
import { table } from "./table.js";
import { badge, count, lasting } from "./words.js";

const SHOWN = 10;

// Returns the page of the folder of settings that a problem names, or null.
function folderPage({ kind, summary, cause }) {
  const [, folder] = / settings in (\S+\/)(?=[\s:;,]|$)/.exec(kind === "settings" ? summary : cause) ?? [];
  return folder && !closedPages.has("keys") ? `#/keys?folder=${encodeURIComponent(folder.replace(/^\/kv\//, ""))}` : null;
}

function subject(problem) {
  const [{ summary, site, server, role, applications = [] }, folder] = [problem, folderPage(problem)];
  const [page, name] = role ? ["role", role] : server ? ["server", server] : ["site", site];
  return [h("strong", {}, name ? link(page, name, summary) : summary), folder && [" · ", h("a", { href: folder }, "Show the folder")], applications.length > 0 && [" · ", h("a", { href: "#/applications" }, applications.join(", "))]];
}

// Lists the first problems, or all of them if `isExpanded` is set. `expand` is called when the user asks for all.
export function problemCard({ problems, problems_count: total }, isExpanded, expand) {
  if (!problems?.length) return null;
  const shown = isExpanded ? problems : problems.slice(0, SHOWN);
  return card(count(total, "open problem"),
    table("Open problems", ["Severity", "Problem", "Site", "Duration", "Next command"], shown.map((problem) => [
      badge(problem.silenced ? "silenced" : problem.severity), h("div", {}, subject(problem), h("div", { class: "quiet" }, problem.cause)),
      problem.site && link("site", problem.site), lasting(problem.since * 1000), h("code", {}, problem.command)])),
    shown.length < problems.length && h("p", {}, h("button", { type: "button", onclick: expand }, `Show ${count(problems.length - shown.length, "more problem")}`)));
}
