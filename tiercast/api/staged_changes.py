"""Defines the requests and responses for a change of settings that the coordinator delivers in stages and watches.

An *early stage* gives the change to some sites. The *last stage* writes it to the folder.
"""

from typing import Annotated

import msgspec

from tiercast.api import kv, request_metrics, site_values
from tiercast.common import decoding, limits

STAGES, STAGE_S = ("1", "10%", "rest"), 30.0
WATCH_S = 600.0
NO_STAGES = ("none",)
FIRST_REPORTS = "the first reports"  # what a stage waits for until the programs have been asked
RUNNING, PASSED, WENT_BACK, STUCK = "running", "passed", "went_back", "stuck"
ABORTED, SUPERSEDED, REJECTED = "aborted", "superseded", "rejected"
STAGED, CONFLICT, BUSY, COLLECTING = "staged", "conflict", "busy", "collecting"
AT_ONCE = UNREAD, FAILING, UNTRIED, DIRECT, PROVEN = "unread", "failing", "untried", "direct", "proven"
_State = Annotated[str, decoding.open_enum(RUNNING, PASSED, WENT_BACK, STUCK, ABORTED, SUPERSEDED, REJECTED, UNTRIED)]
_Outcome = Annotated[str, decoding.open_enum("", STAGED, *AT_ONCE, CONFLICT, BUSY, COLLECTING)]


class Write(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    key: str
    value: str | None
    """Null deletes the key."""
    revision: int | msgspec.UnsetType = msgspec.UNSET
    """If set, the `mod_revision` that the key must have, or 0 if it must not exist."""
    prefix: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether a deletion concerns all keys that start with `key`."""


class NewChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A change of keys, which goes in stages if programs read them. The fields `folder`, `schema`, `sections` and
    `request` are those of a transaction.
    """

    folder: kv.FolderGuard | msgspec.UnsetType = msgspec.UNSET
    writes: tuple[Write, ...] = ()
    encoding: kv.Encoding = ""
    schema: kv.SchemaChange | msgspec.UnsetType = msgspec.UNSET
    sections: site_values.SectionsChange | msgspec.UnsetType = msgspec.UNSET
    stages: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The stages as in the document, which count sites here. An empty list leaves only the last stage, and `none`
    writes at once. The default is the folder's saved stages, or else `1`, `10%` and `rest`.
    """
    stage_s: float | msgspec.UnsetType = msgspec.UNSET
    """The default is the folder's saved time, or else 30 s."""
    require_pilot: bool = False
    """Whether a `site:` or `label:` stage in `stages` must be tried by its own sites, instead of by others."""
    auto_revert: bool = True
    """If false, the values stay in the folder if the last stage fails."""
    urgent: bool = False
    """Write at once, after a running change has gone back."""
    keeps_history: bool = False
    """Give `folder` a history from now on, even if the change is not staged."""
    save_stages: bool = False
    """Store `stages` and `stage_s` as the defaults of `folder`, which needs the right to change its schema."""
    request: str = ""
    replaces: bool = True
    """Whether a write to a key on trial replaces that change. If not, the outcome is `conflict`."""
    restates: bool = False
    """Whether the types, `schema` and `sections` also replace those of such a change where they equal the folder's."""


class SavedStages(msgspec.Struct, frozen=True, kw_only=True):
    """The defaults for the changes of a folder. Null stands for the general default."""

    prefix: str
    stages: tuple[str, ...] | None = None
    stage_s: float | None = None


class Stage(msgspec.Struct, frozen=True, kw_only=True):
    selector: str
    sites: tuple[str, ...] = ()
    """The sites whose values change in this stage. The last stage also has the clients of the coordinator."""
    result: str = ""
    """If the stage has passed, what it has shown."""
    added: tuple[str, ...] = ()
    """Those of `sites` that the selector has not chosen. They try values that no chosen site gets."""
    is_required: bool = False
    """Whether the stage waits for its own sites, instead of replacing them, if they all shut down."""
    delivered: float = 0.0
    """When the sites were given the change, in seconds since 1970."""
    left: tuple[str, ...] = ()
    """Those of `sites` that have gone offline with the change before they could confirm it."""
    is_brief: bool = False
    """Whether earlier stages try all values and common labels of these sites, whose programs only have to get ready."""
    run_s: float = 0.0
    """For how long the programs of these sites are expected to try the change, including the time after a restart."""
    without_programs: tuple[str, ...] = ()
    """Those of `sites` at which no program is known to read the folder."""


class Reach(msgspec.Struct, frozen=True, kw_only=True):
    """What a change concerns, and how far it has come. The lists hold only the first names."""

    keys: tuple[str, ...] = ()
    """The names within the folder. They are left out unless the caller may read the whole folder."""
    key_count: int = 0
    sites: tuple[str, ...] = ()
    """The sites that have been given the change."""
    site_count: int = 0
    is_in_folder: bool = False
    """Whether the change has been written to the folder's own keys, so that their history shows it."""


class Metrics(msgspec.Struct, frozen=True, kw_only=True):
    """The requests of one program before a change and with it."""

    program: str
    before: request_metrics.Figures
    after: request_metrics.Figures
    is_worse: bool = False


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """How an earlier change has ended."""

    id: str
    author: str
    state: _State
    ended: float
    cause: str = ""
    started: float = 0.0
    revision: int = 0
    reach: Reach = Reach()


class Change(msgspec.Struct, frozen=True, kw_only=True):
    """The last staged change of a folder. Only `reason` and `values` can contain a value."""

    prefix: str
    id: str = ""
    author: str = ""
    started: float = 0.0
    """Seconds since 1970, like `ended`."""
    ended: float = 0.0
    state: _State = RUNNING
    """`stuck` means that the change should have gone back, but that its values are still in the folder. `rejected`
    means that the values stay, because the programs that reject them had not confirmed the previous ones, or
    because `auto_revert` is false. `untried` means that a deferred change waits for a program to try it.
    """
    stages: tuple[Stage, ...] = ()
    stage: int = 1
    """The number of the current stage, or of the stage in which the change has ended."""
    is_delivered: bool = False
    """Whether the sites of that stage have been given the change."""
    stage_s: float = STAGE_S
    probation_s: float = limits.PROBATION_S
    """For how long a program must run after a restart, if that is longer than `stage_s`."""
    tries_once: bool = False
    """Whether only the first replica of a program must run for that time, as with the default stages and time."""
    watch_s: float = 0.0
    """For how long the change can still go back after it has passed."""
    watched_until: float = 0.0
    """While a change that has passed is being watched, when that ends."""
    auto_revert: bool = True
    expected_s: float = 0.0
    """The least time that all stages take together."""
    revision: int = 0
    """The store revision at which the last stage has written the folder, or 0."""
    left_for_last: dict[str, tuple[str, ...]] = {}
    """The sites that could prove nothing in an early stage, by cause."""
    waits_for: str = ""
    trying: str = ""
    """The processes of the current stage that have the change."""
    cause: str = ""
    """Why the change has not passed."""
    reason: str = ""
    """The rejecting program's own words."""
    has_timed_out: bool = False
    has_problem: bool = False
    """Whether the change has failed, and the folder has not changed since."""
    notes: tuple[str, ...] = ()
    """The sites and programs about which the outcome says nothing, and the keys that have not gone back."""
    values: tuple[site_values.ValueChange, ...] = ()
    """On request, and while the change is running, the changed values of the base and of each section."""
    earlier: tuple[Outcome, ...] = ()
    """The folder's previous staged changes, newest first."""
    warnings: tuple[str, ...] = ()
    """The stages whose own sites cannot try the change."""
    is_deferred: bool = False
    """Whether the folder has had the change from the start, because all its readers were offline. Their sites keep the
    earlier values until their stage begins.
    """
    reach: Reach = Reach()
    metrics: Metrics | None = None
    """Those of a program that has run worse with the change, or else of the busiest one that has finished a run."""

    @property
    def is_in_last_stage(self) -> bool:
        return self.stage == len(self.stages)

    @property
    def is_written(self) -> bool:
        """Whether the change has reached the folder's own keys, and all its sites."""
        return self.is_in_last_stage and self.is_delivered

    @property
    def is_in_folder(self) -> bool:
        return self.is_written or self.is_deferred

    @property
    def reached_sites(self) -> list[str]:
        return [site for one in self.stages[: self.stage - (not self.is_delivered)] for site in one.sites]


class Found(msgspec.Struct, frozen=True, kw_only=True):
    change: Change | None = None
    """Null if the folder has never had a staged change, or if a new change was not accepted. A change that was written
    at once has no stages.
    """
    outcome: _Outcome = ""
    """What becomes of a new change. It is written at once if no program reads its values (`unread`), if all such
    programs reject the present values or are down (`failing`), if none can try it yet (`untried`), if they have
    already run with the new values (`proven`), or on request (`direct`). Nothing is written if a condition is false or
    another change has just come first (`conflict`), if a change of other keys is running (`busy`), or if the
    list of programs is still incomplete (`collecting`).
    """
    done: kv.Done | None = None
    """The result of a change that was written at once."""
    warnings: tuple[str, ...] = ()
    """Why no program has tried such a change, and which change a new one has ended or replaced."""
    running: Change | None = None
    """For `busy`, the change to wait for. For `conflict`, the change that has a key on trial, if that is the cause."""
    expected_s: float = 0.0
    """For `staged`, `busy` and `collecting`, about how long the wait will be."""
    deleted: int = 0
    """For `staged`, the number of keys that the change deletes."""
    saved: SavedStages | None = None
    """In the response to a read, the saved stages that apply to the prefix."""
    index: str = ""
    """In the response to a read, what the next read can wait on."""
    has_gone_back: bool = False
    """In the response to a read, whether `change` went back, and is still the last change of the requested keys."""
    current: tuple[Change, ...] | msgspec.UnsetType = msgspec.UNSET
    """In the response to a read with `current`, the changes of all folders that overlap the prefix, if they are
    running, are being watched, have a problem or have ended within ten minutes.
    """


class ReadChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True, omit_defaults=True):
    """Asks for the last staged change of the folder `prefix`, or else of any folder that overlaps it."""

    prefix: str = ""
    values: bool = False
    key: bool = False
    """Whether `prefix` is a single key."""
    index: str = ""
    """With `wait_s`, the response is sent as soon as its `index` differs from this one."""
    wait_s: float = 0.0
    current: bool = False
    """Whether to return the list `current` instead of one change."""


class Abort(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Ends a running change, which goes back, or closes the problem of a change that has failed."""

    prefix: str
    id: str = ""
    """If set, the request does nothing to any other change."""
    keeps_folder: bool = False
    """Whether the caller wants the folder's own keys as they are, so that a change in its last stage continues."""
