// What an account's role and its token's scopes allow. The pages offer nothing else, because every denied request is
// written to the audit log. An area is the part of the API that a scope names, such as `cfg` or `kv`.

const ROLES = ["viewer", "operator", "administrator"];
const WHOLE_ROLE = "*";
export const KEY_ROOT = "/kv/";

function parsed(scope) {
  const [, area, prefix = "", access] = /^([^:]+)(?::(.*?))??(?::(rw?))?$/s.exec(scope);
  return { area, prefix, writes: access !== "r" };
}

// The prefixes of the scopes that allow an access to an area.
const named = ({ scopes }, area, writes) => scopes.map(parsed).filter((scope) => scope.area === area && (scope.writes || !writes)).map(({ prefix }) => prefix);
const prefixes = (who, area, writes) => (!who.scopes.length || who.scopes.includes(WHOLE_ROLE) ? [""] : named(who, area, writes));

const hasRole = (who, role) => ROLES.indexOf(who.role) >= ROLES.indexOf(role);
const covers = (found, name) => found.some((prefix) => name === undefined || name.startsWith(prefix));

// `name` is a key or a secret. Without it, access to any part of the area counts.
export const mayRead = (who, area, name) => covers(prefixes(who, area, false), name);
export const mayChange = (who, area, name) => covers(prefixes(who, area, true), name);
export const mayOperate = (who, area, name) => hasRole(who, "operator") && mayChange(who, area, name);
export const mayAdminister = (who, area, name) => hasRole(who, "administrator") && mayChange(who, area, name);

// The prefixes of the secrets that the account may set. Below the role administrator, only a scope grants that right.
export function secretFolders(who) {
  const own = hasRole(who, "operator") ? (hasRole(who, "administrator") ? prefixes : named)(who, "secrets", true) : [];
  return [...own, ...(who.deploys ?? []).map((application) => `${application}/`)];
}

// The outermost prefixes of the keys that the account may read.
export function keyFolders(who) {
  if (who.site_limit) return [];
  const root = who.inMasterDomain ? KEY_ROOT : `${KEY_ROOT}@${who.domain}/`;
  const found = [...new Set(prefixes(who, "kv", false).map((prefix) => (root.startsWith(prefix) ? root : prefix)))].filter((prefix) => prefix.startsWith(root));
  return found.filter((prefix) => !found.some((other) => other !== prefix && prefix.startsWith(other))).sort();
}

// `central` accounts see the whole system. An account of the master domain is `limited` if it may only work at some
// sites, or if its token may not read the configuration. A token that only deploys acts as a viewer.
export function withReach({ scopes = [], ...account }) {
  const inMasterDomain = !account.master_domain || account.domain === account.master_domain || account.first;
  const limited = inMasterDomain && (Boolean(account.site_limit) || !mayRead({ scopes }, "cfg"));
  const onlyDeploys = scopes.length > 1 && scopes.every((scope) => scope === "cfg:r" || scope.startsWith("deploy:"));
  return { ...account, scopes, role: onlyDeploys ? "viewer" : account.role, inMasterDomain, limited, central: inMasterDomain && !limited };
}
