// Servers that are to come in: join lines, and machines that wait for a name.

import { ADMIN, CFG, get, pages, send } from "./api.js";
import { confirmed } from "./confirm.js";
import { copied, field, form, h, redrawn, show, table, tried } from "./dom.js";
import { badge, time } from "./words.js";

// Quotes a word for a POSIX shell if it needs that, as an IPv6 address in brackets does.
const quoted = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export async function join(main, { who }) {
  const may = who.role === "administrator";
  const name = h("input", { spellcheck: "false", autocomplete: "off" });
  const line = h("div", {});
  const told = h("div", { role: "alert" });
  const lists = h("div", {});

  const accept = (server) => {
    const given = h("input", { "aria-label": `Name for ${server.id}`, spellcheck: "false", required: true });
    return form("Accept", [given], async () => {
      await send("POST", `${ADMIN}/servers/${encodeURIComponent(server.id)}/accept`, { name: given.value });
      await draw();
    });
  };
  const expel = (server) => h("button", { class: "danger", "aria-label": `Expel ${server.server || server.id}`, onclick: tried(told, async () => {
    const word = server.server || server.id;
    if (!(await confirmed(`${word} is out at once and for ever; its name is free again.`, "Expel", word))) return;
    await send("POST", `${ADMIN}/servers/${encodeURIComponent(server.id || server.server)}/expel`, { reason: "" });
  }, draw) }, "Expel");
  async function draw() {
    const parked = [];
    await pages(`${CFG}/servers`, {}, "servers", (page) => parked.push(...page.filter((one) => one.sync === "parked")));
    const { lines } = who.role === "viewer" ? { lines: [] } : await get(`${ADMIN}/tokens`);
    redrawn(lists,
      table("Servers in no site", ["Server", "State", "Id", ...(may ? ["Name", ""] : [])], parked.map((one) =>
        [one.server || "without a name", badge(one.sync), h("code", {}, one.id), ...(may ? [one.server ? "" : accept(one), expel(one)] : [])])),
      who.role !== "viewer" && table("Join lines that are open", ["Id", "For", "By", "Until", ""], lines.map((one) =>
        [h("code", {}, one.id), one.server || "any machine", one.author, time(one.expires), may && h("button", { "aria-label": `Revoke ${one.id}`, onclick: tried(told, () => send("POST", `${ADMIN}/tokens/${encodeURIComponent(one.id)}/revoke`), draw) }, "Revoke")])));
  }
  const made = async () => {
    const found = await send("POST", `${ADMIN}/tokens`, { server: name.value.trim() });
    const command = ["tiercast", "server", "join", found.line, ...found.at.flatMap((address) => ["--at", address])].map(quoted).join(" ");
    show(line, h("p", {}, "On the new machine, until ", time(found.expires), ". It is shown this once:"), h("pre", { tabindex: 0 }, command), copied(command));
    await draw();
  };
  show(main, h("h1", {}, "Join"),
    may && form("Make a join line", [field("Name of the server", name, "Empty: the machine waits here for a name.")], made),
    line, told, lists);
  await draw();
}
