// What the scope deploy:NAME lets an account do beyond its role.

import { mayOperate } from "./rights.js";
import { loadRoles } from "./role_rows.js";

export const deploys = (who, application) => (who.deploys ?? []).includes(application);

// Resolves to a function that tells whether the account may restart a role, run it and read its log.
export async function operableRoles(who) {
  if (mayOperate(who, "programs")) return () => true;
  const lists = await Promise.all((who.deploys ?? []).map((application) => loadRoles({ application }).catch((problem) => {
    if (problem.code === "not_found") return []; // the application has a grant, but no section yet
    throw problem;
  })));
  const own = new Set(lists.flat().map(({ role }) => role));
  return (name) => own.has(name);
}
