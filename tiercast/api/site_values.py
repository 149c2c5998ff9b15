"""Defines the requests and responses for values by site.

The keys of an owned folder are its *base*. A *section* gives the sites that its selector matches other values. Unless a
field says otherwise, a name is relative to the folder, and a key is absolute.
"""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from tiercast.common import decoding

KEPT = "kept"
"""In place of a selector, marks a value that a site keeps although the sections no longer give it."""
STAGED = "staged"
"""In place of a selector, marks a value that a site has from a staged change."""


class Section(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The values of some sites. Later `label:` sections win, and a `site:` section always wins."""

    selector: str
    """`site:NAME` or `label:KEY=VALUE`."""
    values: dict[str, str] = {}
    """The text of each key that the section sets."""
    removed: tuple[str, ...] = ()
    """The names that the section removes first, each with all keys below it."""
    optional: bool = False
    """Whether the selector is expected to match no site for now."""


class NewSection(Section, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True, gc=False):
    """A `Section` in a request."""


class SectionsChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Replaces the sections of an owned folder."""

    prefix: str
    sections: tuple[NewSection, ...]
    partial: bool = False
    """Replace only the stored sections with these selectors, and keep the others and the order."""


class FolderSections(msgspec.Struct, frozen=True, kw_only=True):
    prefix: str
    sections: tuple[Section, ...] = ()


class InvalidSites(msgspec.Struct, frozen=True, kw_only=True):
    """Sites that do not get the values of their sections, because those would break the schema in the same way."""

    sites: tuple[str, ...]
    has_values: bool
    """Whether the sites keep their earlier values. If not, reading the folder fails there."""
    problems: tuple[str, ...] = ()


class SectionChange(msgspec.Struct, frozen=True, kw_only=True):
    selector: str
    action: Annotated[str, decoding.open_enum("create", "update", "delete", "move")]


def reduce_change(change: SectionsChange, found: Sequence[SectionChange]) -> SectionsChange | None:
    """Return the smallest request with the effect that a check has found for a change, or None if there is none."""
    if any(one.action != "update" for one in found):
        return change
    updated = {one.selector for one in found}
    sections = tuple(one for one in change.sections if one.selector in updated)
    return SectionsChange(prefix=change.prefix, sections=sections, partial=True) if sections else None


class ValueChange(msgspec.Struct, frozen=True, kw_only=True):
    """A change of one key at some sites, which differs from the change of the base. Null stands for no key."""

    key: str
    old: str | None
    new: str | None
    section: str
    """The selector of the section that causes the change, or an empty text for the base."""
    sites: tuple[str, ...] = ()
    """Empty if the section matches no site."""
    author: str | None = ""
    """The other account whose change of a section would be overwritten, if any, or null if that is unknown."""


class Loss(msgspec.Struct, frozen=True, kw_only=True):
    """Entries of the base or of an earlier section that a section drops without `!override`."""

    key: str
    """The mapping that the section replaces as a whole."""
    section: str
    entries: tuple[str, ...]
    """The first of the lost entries, relative to `key`."""
    count: int
    sites: tuple[str, ...] = ()


class UndoneValue(msgspec.Struct, frozen=True, kw_only=True):
    """A name in a section that would return to a state from before another account changed it."""

    section: str
    name: str
    author: str


class Effect(msgspec.Struct, frozen=True, kw_only=True):
    """What a change of a folder would do at the sites."""

    prefix: str
    sections: tuple[SectionChange, ...] = ()
    changes: tuple[ValueChange, ...] = ()
    overridden: dict[str, int] = {}
    """For each changed key of the base, the number of sites that have their own value, if there are any."""
    unmatched: tuple[str, ...] = ()
    """The selectors that match no site and are not optional."""
    newly_unmatched: tuple[str, ...] = ()
    """Those of `unmatched` that were not stored before, or were optional."""
    invalid: tuple[InvalidSites, ...] = ()
    """The sites that are already invalid, and stay so."""
    is_published: bool = True
    losses: tuple[Loss, ...] | None = None
    """All losses after the change."""
    undone: tuple[UndoneValue, ...] | msgspec.UnsetType = msgspec.UNSET
    """The changes of other accounts that the new sections would undo, if there are any."""


class ReadSites(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Asks for the values by site of the owned folder that contains `key`."""

    key: str = ""
    site: str = ""
    """Return the values of this site instead of the sections."""


class Value(msgspec.Struct, frozen=True, kw_only=True):
    """One key as a site has it."""

    key: str
    value: str | None
    """Null if a section removes the key."""
    encoding: Annotated[str, decoding.open_enum("", "base64")] = ""
    """The encoding of `value`."""
    section: str = ""
    """The selector of the section that gives the value, `kept`, `staged`, or an empty text for the base."""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0


class Difference(msgspec.Struct, frozen=True, kw_only=True):
    """The sites that have the same value of their own for one key."""

    key: str
    value: str | None
    """Null if the sites lack this key of the base."""
    section: str
    sites: tuple[str, ...]


class OfflineSite(msgspec.Struct, frozen=True, kw_only=True):
    """A site with an offline server that is not known to have the current keys."""

    site: str
    revision: int
    """The last store revision that the server has confirmed, or 0 if that is not known."""
    may_have_withdrawn: bool = False
    """Whether a staged change has reached the site, and has gone back since that revision."""


class FolderSites(msgspec.Struct, frozen=True, kw_only=True):
    """The values by site of one owned folder."""

    prefix: str
    revision: int
    sites: tuple[str, ...] = ()
    """The sites to which the folder is published."""
    sections: tuple[Section, ...] = ()
    differences: tuple[Difference, ...] = ()
    """Without `site`, where each key differs from the base."""
    values: tuple[Value, ...] = ()
    """With `site`, all keys of that site, and the keys of the base that it lacks."""
    invalid: tuple[InvalidSites, ...] = ()
    offline: tuple[OfflineSite, ...] | msgspec.UnsetType = msgspec.UNSET
