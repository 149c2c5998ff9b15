// The login page, and the logins that arrive through an address: a link from `tiercast web`, or the redirect of the
// identity provider.

import { ADMIN, Problem, get, send } from "./api.js";
import { field, form } from "./components.js";
import { h, show } from "./dom.js";
import { exchangeRescued } from "./unsaved.js";

const SSO = `${ADMIN}/login/sso`;
const CALLBACK = "/sso/callback";
// The ticket of a single sign-on login stays in this tab's storage, so no other browser can finish the login.
const PENDING = "tiercast.sso";
const FAILOVER_MS = 60_000;
const RETRY_MS = 1000;

export function login(main, done) {
  const name = h("input", { name: "username", autocomplete: "username", required: true, spellcheck: "false", autocapitalize: "none" });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const domain = h("input", { name: "domain", autocomplete: "off", spellcheck: "false" });
  const provider = h("div", {});
  show(main, h("section", { class: "card narrow" },
    h("h1", {}, "Log in"),
    provider,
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
  offerProvider(provider);
}

// Adds the button for single sign-on. The password form does not wait for it.
async function offerProvider(place) {
  const offer = await get(SSO).catch((problem) => {
    if (!problem.status || problem.status >= 500) setTimeout(() => place.isConnected && offerProvider(place), RETRY_MS);
  });
  if (!offer?.enabled) return;
  show(place, form(`Continue with ${offer.display_name || "single sign-on"}`, [], async () => {
    const { url, ticket } = await send("POST", `${SSO}/start`, { origin: location.origin });
    sessionStorage.setItem(PENDING, JSON.stringify({ ticket, page: location.hash, rescued: exchangeRescued() }));
    location.assign(url);
  }), h("p", { class: "quiet" }, "Or use a local account:"));
}

// Starts a session if the page's address contains a one-time code, which must not stay in the browser's history.
export async function loginFromAddress() {
  const code = location.hash.match(/^#login=(.+)$/)?.[1];
  if (code) {
    history.replaceState(null, "", "/");
    await send("POST", "/session", { code });
  } else if (location.pathname === CALLBACK) {
    const query = location.search.slice(1);
    const pending = JSON.parse(sessionStorage.getItem(PENDING));
    sessionStorage.removeItem(PENDING);
    history.replaceState(null, "", `/${pending?.page ?? ""}`);
    if (!pending) throw new Problem(401, { detail: "This login was not started in this browser tab", hint: "Log in again." });
    exchangeRescued(pending.rescued);
    await finish({ ticket: pending.ticket, query });
  }
}

async function finish(sso) {
  const deadline = Date.now() + FAILOVER_MS;
  for (;;) {
    try {
      return await send("POST", "/session", { sso });
    } catch (problem) {
      if (!["no_coordinator", "no_quorum"].includes(problem.code) || Date.now() > deadline) throw problem;
    }
    await new Promise((resume) => setTimeout(resume, RETRY_MS));
  }
}
