// The login form.

import { send } from "./api.js";
import { field, form } from "./components.js";
import { h, show } from "./dom.js";

export function login(main, done) {
  const name = h("input", { name: "username", autocomplete: "username", required: true, spellcheck: "false", autocapitalize: "none" });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const domain = h("input", { name: "domain", autocomplete: "off", spellcheck: "false" });
  show(main, h("section", { class: "card narrow" },
    h("h1", {}, "Log in"),
    form("Log in", [
      field("Name", name),
      field("Password", password),
      field("Domain", domain, "Leave this empty for the master domain."),
    ], async () => {
      await send("POST", "/session", { name: name.value, password: password.value, domain: domain.value });
      await done();
    }),
    h("p", { class: "quiet" }, "If this machine has a CLI context, ", h("code", {}, "tiercast web"), " logs you in without a password.")));
  name.focus();
}
