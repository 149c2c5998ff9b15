// The Join page: join tokens, and servers that have joined but are not assigned to a site.

import { ADMIN, CFG, get, pages, send } from "./api.js";
import { card, copyable, empty, field, form, heading, keepCurrent, textInput, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { changeDetector, h, redrawn, show } from "./dom.js";
import { mayAdminister } from "./rights.js";
import { table } from "./table.js";
import { shellCommand, time } from "./words.js";

const UNNAMED = "unnamed:"; // the start of the name of a server that joined without one

export async function join(main, { who }) {
  const [mayInvite, mayAdmit] = [mayAdminister(who, "join"), mayAdminister(who, "servers")];
  const name = textInput();
  const [command, lists, alert] = [h("div", {}), h("div", {}), h("div", { role: "alert" })];
  const [hasChanged, forms] = [changeDetector(), new Map()]; // a form outlives a redrawing, with what was typed

  const acceptForm = (server) => {
    const input = textInput({ "aria-label": `Name for ${server.id}`, placeholder: "Name", required: true });
    return form("Accept", [input], async () => {
      await send("POST", `${ADMIN}/servers/${encodeURIComponent(server.id)}/accept`, { name: input.value.trim() });
      await draw();
    });
  };
  const revokeButton = (label, act) => h("button", { class: "danger", "aria-label": `Revoke ${label}`, onclick: tried(alert, act, draw) }, "Revoke");
  const serverRow = (server) => {
    const name = server.server.startsWith(UNNAMED) ? "" : server.server;
    const label = name || server.id;
    if (!forms.has(server.id)) forms.set(server.id, acceptForm(server));
    return [name || (mayAdmit ? forms.get(server.id) : "No name yet"), h("code", {}, server.id), server.reason, mayAdmit && revokeButton(label, async () => {
      if (!(await confirmed(`This permanently revokes the identity of ${label}. Its name becomes available again.`, "Revoke the server", label))) return;
      await send("POST", `${ADMIN}/servers/${encodeURIComponent(server.id || server.server)}/expel`, { reason: "" });
    })];
  };
  const tokenRow = (token) => [h("code", {}, token.id), token.server || "any", token.author, time(token.expires),
    mayInvite && revokeButton(token.id, () => send("POST", `${ADMIN}/tokens/${encodeURIComponent(token.id)}/revoke`))];

  async function draw() {
    const unassigned = [];
    await pages(`${CFG}/servers`, {}, "servers", (page) => unassigned.push(...page.filter((server) => server.sync === "parked")));
    const tokens = who.role !== "viewer" && (await get(`${ADMIN}/tokens`)).lines;
    if (!hasChanged([unassigned.map(({ server, id, reason }) => [server, id, reason]), tokens])) return;
    redrawn(lists,
      card("Unassigned servers", table("Unassigned servers", ["Server", "ID", "Reason", ""], unassigned.map(serverRow),
        empty("There are no unassigned servers", "After a server joins, it is listed here until the document assigns it to a site."))),
      tokens && card("Open join tokens", table("Open join tokens", ["ID", "Server", "Created by", "Expires", ""], tokens.map(tokenRow), empty("There are no open join tokens"))));
  }
  const create = async () => {
    const token = await send("POST", `${ADMIN}/tokens`, { server: name.value.trim() });
    show(command, h("p", {}, "Run this command on the new machine before ", time(token.expires), ". The token works once and is not shown again."),
      copyable(shellCommand(["tiercast", "server", "join", token.line, ...token.at.flatMap((address) => ["--at", address])])));
    await draw();
  };
  await draw();
  show(main, heading("Join", { about: "A join token lets one new machine become a server." }), alert,
    mayInvite && card("Add a server", form("Create join token", [field("Name of the server", name, "If you leave this empty, you can name the server here after it has joined.")], create), command), lists);
  return keepCurrent(main, draw);
}
