// The page that follows the logs of several roles, merged by time.

import { coloured } from "./ansi.js";
import { CFG, get } from "./api.js";
import { banner, card, empty, filters, heading, textInput } from "./components.js";
import { h, poll, refresh, show } from "./dom.js";
import { isJob, isProgram, rolesOf } from "./role_rows.js";
import { count, listing, time } from "./words.js";

const LINES = 2000; // kept on the page
const ROLES = 100;
const AT_ONCE = 4; // a browser opens only six connections to a server
const RETRY_MS = 10_000; // an offline server must not slow down the others

export async function mergedLogs(main, { query }) {
  const kind = ["role", "server", "site"].find((name) => query.get(name)) ?? "role";
  const names = query.get(kind)?.split(",") ?? [];
  const roles = (await rolesOf(kind, names)).filter((role) => kind === "role" || isProgram(role) || isJob(role));
  const instances = Map.groupBy(roles, ({ role }) => role);
  const sources = roles.slice(0, ROLES).map(({ role, server }) => ({ role, server, label: instances.get(role).length > 1 ? `${role} on ${server}` : role, after: "", retryAt: 0, problem: "" }));
  const search = textInput({ type: "search" });
  const text = h("pre", { class: "log", tabindex: 0, role: "log", "aria-label": "Merged logs", "aria-live": "off" });
  const [status, failures] = [h("p", { class: "quiet" }, "Loading…"), h("div", {})];
  let [isLoading, hasLeft] = [false, false];

  const filter = () => {
    const [wanted, lines] = [search.value.toLowerCase(), [...text.children]];
    for (const line of lines) line.hidden = !line.lastChild.textContent.toLowerCase().includes(wanted);
    show(status, lines.length ? `${wanted && `${lines.filter((line) => !line.hidden).length} of `}${count(lines.length, "line")}` : "No output");
  };
  const insert = (source, at, content) => {
    let previous = text.lastChild;
    while (previous && Number(previous.dataset.at) > at) previous = previous.previousSibling;
    text.insertBefore(h("span", { "data-at": at }, time(at), h("span", {}, h("span", { class: "cyan" }, source.label), "  ", content, "\n")), previous ? previous.nextSibling : text.firstChild);
  };
  const read = async (source) => {
    try {
      const position = source.after ? { after: source.after, follow: true } : { tail: Math.ceil(LINES / 2 / sources.length) };
      const page = await get(`${CFG}/roles/${encodeURIComponent(source.role)}/logs`, { on: source.server, ...position });
      const isAtEnd = text.scrollTop + text.clientHeight >= text.scrollHeight - 8;
      if (page.lost && source.at) insert(source, page.lines[0]?.at ?? source.at, "[Log rotation deleted some lines before they could be read.]");
      for (const line of page.lines.slice(-LINES)) insert(source, (source.at = line.at ?? source.at ?? 0), coloured(line.text));
      while (text.childElementCount > LINES) text.firstChild.remove();
      Object.assign(source, { after: page.next, problem: "" });
      if (search.value && page.lines.length) filter();
      if (isAtEnd) text.scrollTop = text.scrollHeight;
    } catch (problem) {
      Object.assign(source, { problem: problem.detail, retryAt: Date.now() + RETRY_MS });
    }
  };
  const load = async () => {
    if (isLoading) return;
    isLoading = true;
    const due = sources.filter(({ retryAt }) => retryAt <= Date.now());
    await Promise.all(Array.from({ length: AT_ONCE }, async () => { while (due.length && !hasLeft) await read(due.shift()); }));
    const failed = sources.filter(({ problem }) => problem);
    refresh(failures, failed.length > 0 && banner("warn", `${count(failed.length, "log")} cannot be read`, failed.slice(0, 5).map(({ label, problem }) => `${label}: ${problem}`)));
    filter();
    isLoading = false;
  };
  search.addEventListener("input", filter);
  show(main, heading("Logs", { trail: [["Roles", "#/roles"]], about: listing(sources.map(({ label }) => label), sources.length, 10) }),
    roles.length > ROLES && banner("warn", `Only the first ${ROLES} of ${count(roles.length, "role")} are followed`, ["Select fewer roles, or use tiercast logs."]), failures,
    card("", sources.length ? [filters([["Search", search]], status), text] : empty("There are no logs to follow", "Select roles, servers or sites in their lists, and click Follow logs.")));
  load();
  const stopPolling = poll(load, () => 1000 + 20 * sources.length);
  return () => { hasLeft = true; stopPolling(); };
}
