"""Validates the setting that limits an account to certain sites, and converts the setting between its API form
and its stored form.
"""

from coordinator.auth import accounts
from coordinator.request import context, visibility
from tiercast import errors
from tiercast.api import findings, people
from tiercast_core.support import name_lists

LIMIT_CHARACTERS = 2000  # every token of the account has a copy


def to_stored(limit: people.SiteLimit | None) -> accounts.Sites | None:
    """Convert an account's site limit from its API form to its stored form. Return None if the account is not
    limited to sites. Raises `UsageError` if the limit is malformed.
    """
    if limit is None or not (limit.site or limit.label):
        return None
    text = limit.site + limit.label
    if len(text) > LIMIT_CHARACTERS or not text.isprintable():
        raise errors.UsageError(
            "the list of the account's sites is too long or contains unprintable characters: it must be a single "
            f"line of at most {LIMIT_CHARACTERS} characters",
            hint="select the sites with a name pattern or a label",
        )
    return accounts.Sites(",".join(name_lists.split(limit.site)), ",".join(name_lists.split(limit.label)))


def parse_requested(ctx: context.RequestContext, limit: people.SiteLimit | None) -> accounts.Sites | None:
    """Convert a requested site limit to its stored form, and check it against the document. Raises `UsageError` if
    the limit is malformed, and `NotFoundError` for a name or label that no site has.
    """
    sites, document = to_stored(limit), ctx.state.document
    if sites is None:
        return None
    for pattern in sites.names.split(",") if sites.names else ():
        if not pattern or not visibility.sites_within(document, accounts.Sites(names=pattern)):
            hint = findings.suggest(pattern[:64], document.sites, "run `tiercast sites` to see the existing sites")
            raise errors.NotFoundError(f"there is no site {pattern[:64]!r}", hint=hint)
    known = sorted({f"{key}={value}" for site in document.sites.values() for key, value in site.labels.items()})
    for condition in sites.labels.split(",") if sites.labels else ():
        label = condition.replace("!=", "=", 1)  # a typing error after `!=` would select every site
        if not label or not visibility.sites_within(document, accounts.Sites(labels=label)):
            hint = findings.suggest(label[:64], known, "add `labels` to the sites in the document")
            raise errors.NotFoundError(f"no site has the label {label[:64]!r}", hint=hint)
    return sites


def reject_limited_admin(name: str, rank: accounts.Rank, sites: accounts.Sites | None) -> None:
    """Raise `UsageError` if an administrator would be limited to sites, because an administrator could simply
    remove the limit.
    """
    if sites is not None and rank is accounts.Rank.ADMINISTRATOR:
        raise errors.UsageError(
            f"cannot limit {name} to sites, because an administrator always has access to all sites",
            hint="use the role operator, or remove the limit with `tiercast admin role NAME administrator --all-sites`",
        )


def view(sites: accounts.Sites | None) -> people.SiteLimitView | None:
    """Convert an account's site limit from its stored form to its API form."""
    return None if sites is None else people.SiteLimitView(sites.names, sites.labels)


def format_suffix(sites: accounts.Sites | None) -> str:
    """Describe an account's site limit, as text to append to the account's role in a message. Return an empty
    string if there is no limit.
    """
    return "" if sites is None else f", limited to the sites {sites}"
