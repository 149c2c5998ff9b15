"""Defines the requests and responses for accounts, tokens, domains and the audit log.

A struct that contains a secret omits it from its `repr`. Times are Unix times in seconds.
"""

import msgspec

from tiercast.common import limits, names


class Login(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A login with name and password. This request needs no token."""

    name: str
    domain: str = ""
    """The account's domain. Defaults to the master domain."""
    password: str
    ttl_s: float = limits.LOGIN_TTL_S

    def __repr__(self) -> str:
        return f"Login({self.name!r})"


class Claim(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Creates the first administrator's account. The request is authorised by the one-time secret from `server
    init`.
    """

    name: str = "admin"
    password: str
    ttl_s: float = limits.LOGIN_TTL_S

    def __repr__(self) -> str:
        return f"Claim({self.name!r})"


class Issued(msgspec.Struct, frozen=True, kw_only=True):
    """A newly created token. The token's secret is returned only in this response."""

    token: str
    id: str
    name: str
    domain: str
    role: str
    expires: float
    scopes: tuple[str, ...] = ()
    certificate_pem: str | msgspec.UnsetType = msgspec.UNSET
    """The certificate, if one was requested. It expires together with the token."""
    ca_pem: str | msgspec.UnsetType = msgspec.UNSET
    account_added: bool | msgspec.UnsetType = msgspec.UNSET
    """Present if the request has also added the token's account, as it does for the scope `deploy:NAME`."""
    renewed_by_use: bool | msgspec.UnsetType = msgspec.UNSET
    """Present if using the token postpones its expiry."""

    def __repr__(self) -> str:
        return f"Issued({self.id!r})"


class Logout(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Revokes the token that authenticates this request."""


class Done(msgspec.Struct, frozen=True):
    """The response to a completed change. `detail` describes the change in one sentence, and `unchanged` is set if
    there was nothing to change.
    """

    detail: str
    unchanged: bool = False


class ListPeople(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    domain: str = ""
    """The domain to list. By default, all domains that the caller may see are listed."""


class SiteLimit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The sites to which an account is limited. If both fields are empty, there is no limit."""

    site: str = ""
    """Site names or shell patterns, separated by commas."""
    label: str = ""
    """Conditions that the site's labels must meet, separated by commas: `key=value`, `key!=value` or `key`."""


class SiteLimitView(SiteLimit, frozen=True, forbid_unknown_fields=False):
    """The sites to which an account is limited, as an API response reports them."""


class PersonView(msgspec.Struct, frozen=True):
    name: str
    domain: str
    role: str
    password: bool
    """Whether the account can log in with a password."""
    tokens: int
    note: str
    made: float
    by: str
    sites: SiteLimitView | None = None


class PeopleView(msgspec.Struct, frozen=True):
    people: tuple[PersonView, ...]


class AddPerson(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    name: str
    domain: str = ""
    """The account's domain. The default is the caller's own domain."""
    role: str = "viewer"
    password: str = ""
    """The account's password. If it is empty, the account can authenticate only with tokens."""
    note: str = ""
    sites: SiteLimit | None = None

    def __repr__(self) -> str:
        return f"AddPerson({self.name!r})"


class RemovePerson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    domain: str = ""


class SetRole(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    name: str = ""
    """The account's name. In an HTTP request, the name and the domain are part of the URL path."""
    domain: str = ""
    role: str
    sites: SiteLimit | None = None
    """The sites to which the account is limited. If the field is null, the current limit stays unchanged."""


class SetPassword(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Sets the password of an account. To change their own password, users must give the current one.
    Administrators can set the password of any account.
    """

    name: str = ""
    """The name of the account. The default is the caller's own account."""
    domain: str = ""
    password: str
    present: str = ""

    def __repr__(self) -> str:
        return f"SetPassword({self.name!r})"


class CreateToken(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    name: str = ""
    """The name of the account. The default is the caller's own account."""
    domain: str = ""
    ttl_s: float | msgspec.UnsetType = msgspec.UNSET
    """A fixed lifetime. By default, the token expires after 90 days without use, or with its certificate."""
    role: str = ""
    """The highest access role that the token may have. The default is the account's access role."""
    scopes: tuple[str, ...] = ()
    note: str = ""
    request_pem: str = ""
    """A certificate signing request (PKCS #10), if the token should also have a client certificate."""


class RenewToken(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Renews the token that authenticates this request."""

    request_pem: str
    """A certificate signing request (PKCS #10). Only its public key is used."""
    certificate_pem: str
    """The token's current certificate. A token without a certificate cannot be renewed."""


class Renewed(msgspec.Struct, frozen=True):
    """A renewed token, which is valid again for its original lifetime."""

    id: str
    expires: float
    certificate_pem: str
    ca_pem: str


class ListTokens(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    domain: str = ""
    name: str = ""


class TokenView(msgspec.Struct, frozen=True):
    id: str
    name: str
    domain: str
    role: str
    kind: str
    scopes: tuple[str, ...]
    note: str
    made: float
    by: str
    expires: float
    expired: bool


class TokensView(msgspec.Struct, frozen=True):
    tokens: tuple[TokenView, ...]


class ExtendToken(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    token: str
    """The token's public id."""


class RevokeToken(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    token: str
    """The token's public id."""


class ListDomains(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Lists the domains that the caller may see."""


class EntityView(msgspec.Struct, frozen=True):
    """An entity, which is data of a domain that a role stores. `server` is the server that runs the role, or empty
    if the role does not run.
    """

    name: str
    role: str
    server: str
    note: str
    made: float
    by: str


class DomainView(msgspec.Struct, frozen=True):
    domain: str
    fqdn: str
    master: bool
    sites: tuple[str, ...]
    """The sites that serve the domain."""
    people: int
    administrators: int
    entities: tuple[EntityView, ...]
    configured: bool = True
    """Whether the domain is still in the document. The accounts of a removed domain cannot log in."""


class DomainsView(msgspec.Struct, frozen=True):
    domains: tuple[DomainView, ...]


class Roster(msgspec.Struct, frozen=True):
    """The list of domains and their accounts. Each domain centre keeps a copy of this list. The list contains no
    credentials, so it cannot be used to gain access.
    """

    at: float
    version: names.Version
    """The configuration version that was active when this list was created."""
    domains: tuple[DomainView, ...]
    people: tuple[PersonView, ...]


class Attach(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Attaches an entity (domain data, such as users or printers) to the role that stores it. An existing
    attachment to another role is replaced.
    """

    name: str
    domain: str = ""
    role: str
    note: str = ""


class Detach(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    domain: str = ""


class ExportDomain(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    domain: str = ""


class CarriedPerson(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    role: str
    password: str = ""
    """The hash of the account's password."""
    note: str = ""
    sites: SiteLimit | msgspec.UnsetType = msgspec.UNSET
    """The sites to which the account is limited. The field is omitted if there is no limit, so that older
    versions can import the file.
    """

    def __repr__(self) -> str:
        return f"CarriedPerson({self.name!r})"


class CarriedEntity(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    role: str
    note: str = ""


class Carried(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The exported accounts and entities of one domain. The export contains password hashes but no tokens, and
    `digest` covers all other fields.
    """

    format: str
    domain: str
    cluster: str
    exported: float
    people: tuple[CarriedPerson, ...]
    entities: tuple[CarriedEntity, ...]
    digest: str


class ImportDomain(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    file: Carried
    domain: str = ""
    """The domain to import into. The default is the domain that the file specifies."""
    replace: bool = False
    """Whether to replace existing accounts that differ from the file. If not, such accounts are reported as
    conflicts.
    """
    dry_run: bool = False


class Imported(msgspec.Struct, frozen=True):
    """The result of an import. `conflicts` lists the existing accounts that differ from the file. If there is a
    conflict and the request did not set `replace`, nothing is imported.
    """

    domain: str
    added: tuple[str, ...]
    replaced: tuple[str, ...]
    unchanged: int
    conflicts: tuple[str, ...] = ()
    dry_run: bool = False


class ListAudit(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Lists entries of the audit log. Fields such as `who` and `outcome` filter the list.

    By default, the list is sorted newest first and contains only entries numbered below `before`. With
    `oldest_first`, the list is sorted oldest first and contains only entries numbered above `after`.
    """

    oldest_first: bool = False
    before: int = 0
    """Return only entries with a lower number. With 0, the list starts with the newest entry."""
    after: int = -1
    limit: int = 100
    since: float = 0.0
    who: str = ""
    verb: str = ""
    """The name of an operation, or a part of the names of several, such as `secrets`."""
    outcome: str = ""
    """Return only entries with this outcome: `ok`, `refused` (any outcome other than `ok`), or an error code."""
    wait_s: float = 0.0
    """How long to wait for a new entry. Applies only when listing oldest first."""


class AuditView(msgspec.Struct, frozen=True):
    """One entry of the audit log."""

    number: int
    at: float
    who: str
    source: str
    verb: str
    outcome: str
    detail: str
    request: str
    digest: str
    """The SHA-256 digest of the request, or empty if the request contained a secret."""
    version: names.Version
    """The configuration version that was active when this entry was written."""


class AuditPage(msgspec.Struct, frozen=True):
    entries: tuple[AuditView, ...]
    first: int
    """The number of the oldest entry that is still stored."""
    last: int
    """The number of the newest entry. It is less than `first` if the log is empty."""
    next: int
    """The value of `before` or `after` for the next request."""
    more: bool
    """Whether more entries are available now."""
    complete_from: int = 0
    """The number from which on no entry has been deleted. Between `first` and this number, the log has gaps."""
