// What the scope deploy:NAME lets an account do beyond its role.

import { loadRoles } from "./role_rows.js";

export const deploys = (who, application) => (who.deploys ?? []).includes(application);

// Whether a secret or an artifact lies under the name of one of the account's applications.
export const ownsName = (who, name) => (who.deploys ?? []).some((application) => name.startsWith(`${application}/`));

// Resolves to a function that tells whether the account may restart a role, run it and read its log.
export async function operableRoles(who) {
  if (who.role !== "viewer") return () => true;
  const lists = await Promise.all((who.deploys ?? []).map((application) => loadRoles({ application }).catch((problem) => {
    if (problem.code === "not_found") return []; // the application has a grant, but no section yet
    throw problem;
  })));
  const own = new Set(lists.flat().map(({ role }) => role));
  return (name) => own.has(name);
}
