// One role: its health, how its program ended the last times, and what it prints, as it prints it.

import { coloured } from "./ansi.js";
import { CFG, get, send } from "./api.js";
import { confirmed } from "./confirm.js";
import { h, show, table, tried, trouble } from "./dom.js";
import { age, badge, time } from "./words.js";

const LINES = 2000; // kept on the page

export async function role(main, { about: [name], who }) {
  const path = `${CFG}/roles/${encodeURIComponent(name)}`;
  const seen = h("div", {});
  const text = h("pre", { tabindex: 0, role: "log", "aria-label": `Log of ${name}`, "aria-live": "off" });
  const problem = h("div", {});
  const left = new AbortController();

  const draw = async () => {
    const found = await get(path);
    const restarts = Object.entries(found.restarts).map(([why, number]) => `${number} ${why}`).join(", ");
    show(seen,
      h("dl", { class: "facts" }, [
        ["Type", found.type], ["Health", found.state ? badge(found.state.health) : found.reason || "not known"],
        ["Why", found.state && [found.state.code, found.state.detail].filter(Boolean).join(": ")],
        ["Server", found.server && h("a", { href: `#/server/${encodeURIComponent(found.server)}` }, found.server)],
        ["Runs since", found.began ? time(found.began) : ""], ["Restarts", restarts],
      ].filter(([, value]) => value).map(([word, value]) => h("div", { class: word === "Why" && "wide" }, h("dt", {}, word), h("dd", {}, value)))),
      found.exits.length > 0 && table("How its program ended, the last time first", ["When", "Why", "Status", "Ran for", "Last words"], found.exits.map((one) =>
        [time(one.at), one.why, one.signal || String(one.status ?? "not known"), one.ran_s < 1 ? "under 1 s" : age(one.ran_s), one.said.join("\n")])));
  };
  const told = h("div", { role: "alert" });
  const restart = h("button", { onclick: tried(told, async () => {
    if (await confirmed(`${name} stops and starts again.`, "Restart", name)) await send("POST", `${path}/restart`);
  }, draw) }, "Restart");

  async function follow() {
    let after = "";
    while (!left.signal.aborted) {
      try {
        const page = await get(`${path}/logs`, after ? { after, follow: true } : { tail: 200 }, { signal: left.signal });
        const low = text.scrollTop + text.clientHeight >= text.scrollHeight - 8;
        text.append(...page.lines.map((line) => h("span", {}, h("span", { class: "quiet" }, time(line.at), " "), coloured(line.text), "\n")));
        while (text.childElementCount > LINES) text.firstChild.remove();
        if (low) text.scrollTop = text.scrollHeight;
        after = page.next;
        show(problem);
      } catch (wrong) {
        if (left.signal.aborted || wrong.status === 401) return;
        show(problem, trouble(wrong));
        if (["not_found", "refused", "not_allowed"].includes(wrong.code)) return;
      }
      await new Promise((done) => setTimeout(done, 1000)); // a long poll would occupy one of the browser's six connections
    }
  }
  show(main, h("h1", {}, name), seen, who.role !== "viewer" && [h("div", { class: "buttons" }, restart), told, h("h2", {}, "Log"), problem, text], who.role === "viewer" && h("p", { class: "quiet" }, "Operators can read its log."));
  await draw();
  if (who.role !== "viewer") follow();
  const again = setInterval(() => draw().catch(() => null), 5000);
  return () => { clearInterval(again); left.abort(); };
}
