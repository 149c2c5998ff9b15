"""Saves a plan together with its document in a file, so that `apply` can later make exactly the planned changes.

The file records the digests of the active document and of the new document. If either digest no longer matches when
the plan is applied, the coordinator changes nothing. The coordinator never replaces a saved plan with a new one
silently.
"""

import pathlib
from collections.abc import Sequence
from typing import Any

import msgspec

from tiercast import errors
from tiercast.api import base as api_base
from tiercast.api import forecast
from tiercast.common import decoding, limits, redaction
from tiercast_cli.console import sources
from tiercast_core import names
from tiercast_core.host import disk, file_status
from tiercast_core.support import format_number

FORMAT = 1
WITH_OPTIONS = 2
"""The format number of a plan file that contains rollout options. """
STEPS = "steps"
"""The verdict for a change that needs a migration."""
PLAN_BYTES = 2 * limits.DOCUMENT_BYTES  # a document as JSON strings
_MARK = '"tiercast_plan"'


class SavedPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a plan file. The field `tiercast_plan` identifies the file and is written first. A reader must
    not rely on its position, because other tools may reorder the fields.
    """

    tiercast_plan: int = FORMAT
    verdict: str
    base: tuple[int, int]
    """Generation and revision of the active document."""
    base_digest: str
    digest: str
    text: str
    source: sources.DocumentRef
    rollout: dict[str, Any] = {}
    """The rollout options of the plan, as fields of the request."""
    early: forecast.Early | None = None
    """The waiting changes that the plan starts on other servers."""

    @property
    def to_plan(self) -> api_base.Planned:
        """Return the plan as the coordinator sent it."""
        version = names.Version(*self.base)
        predicted = None if self.early is None else forecast.Forecast(revision=0, early=self.early)
        return api_base.Planned(
            self.verdict,
            version,
            self.base_digest,
            self.digest,
            self.text,
            msgspec.Raw(b"null"),
            forecast=predicted,
        )


def from_plan(
    planned: api_base.Planned, named: sources.DocumentRef, rollout: dict[str, Any] | None = None
) -> SavedPlan:
    """Build the content of a plan file from the coordinator's plan, the document that was planned (`named`) and the
    rollout options.
    """
    early = None if planned.forecast is None else planned.forecast.early
    return SavedPlan(
        tiercast_plan=WITH_OPTIONS if rollout else FORMAT,
        rollout=rollout or {},
        verdict=verdict(planned),
        base=(planned.base.generation, planned.base.revision),
        base_digest=planned.base_digest,
        digest=planned.digest,
        text=planned.text,
        source=named,
        early=early and msgspec.structs.replace(early, instead=""),  # other options need another plan
    )


def verdict(planned: api_base.Planned) -> str:
    """Return the verdict to save in a plan file: `STEPS` if the change needs a migration, and the coordinator's
    verdict otherwise.
    """
    return STEPS if planned.steps else planned.verdict


def write(path: str, plan: SavedPlan) -> None:
    """Write a plan file. Only its owner can read the file, because the document in it may contain confidential
    values. Raises `UsageError` if the file cannot be written.
    """
    place = pathlib.Path(path).absolute()
    if not file_status.is_dir(place.parent):
        raise errors.UsageError(f"there is no directory {place.parent}", hint="choose another path")
    try:
        disk.DirectoryDisk(place.parent).write(place.name, msgspec.json.encode(plan) + b"\n")
    except OSError as error:
        raise errors.UsageError(f"cannot write {path}: {redaction.reason(error)}") from error


def read(words: Sequence[str]) -> SavedPlan | None:
    """Return the saved plan if the only argument is a plan file, and otherwise None. Raises `UsageError` if the
    file cannot be read, and `NewerError` if a newer version wrote it.
    """
    if len(words) != 1 or words[0] == "-" or not pathlib.Path(words[0]).is_file():
        return None
    try:
        with pathlib.Path(words[0]).open("rb") as file:
            text = decoding.document(file.read(PLAN_BYTES))
        if _MARK not in text or not text.lstrip().startswith("{"):
            return None
        _check_format(words[0], text)
        plan = msgspec.json.decode(text, type=SavedPlan)
    except OSError as error:
        raise errors.UsageError(f"cannot read {words[0]}: {redaction.reason(error)}") from error
    except decoding.NotTextError:
        return None  # the reader of documents reports the position
    except msgspec.DecodeError as error:
        raise errors.UsageError(
            f"the plan file {words[0]} is damaged: {redaction.reason(error)}",
            hint="run `tiercast plan --out` again to create a new plan file",
        ) from None
    if plan.tiercast_plan not in {FORMAT, WITH_OPTIONS}:
        raise errors.UsageError(
            f"the plan file {words[0]} has format {plan.tiercast_plan}, but this version of Tiercast reads formats "
            f"{FORMAT} and {WITH_OPTIONS}",
            hint="run `tiercast plan --out` again to create a new plan file",
        )
    return plan


class NewerPlanError(errors.NewerError):
    """A plan file was written by a newer version of Tiercast. The command exits with the code of a usage error, as
    it does for every other unusable plan file.
    """

    code = errors.UsageError.code


def _check_format(name: str, text: str) -> None:
    try:
        format_number.check_supported(
            name, format_number.read_version(text.encode(), msgspec.json, "tiercast_plan"), WITH_OPTIONS
        )
    except errors.NewerError as newer:
        raise NewerPlanError(newer.message, hint=newer.hint) from None


def check_applicable(plan: SavedPlan, if_revision: int | None, *, prepares: bool = False) -> None:
    """Check that a saved plan can be applied. Raises `RefusedError` if the plan was rejected when it was created,
    and `ConflictError` if `--if-revision` contradicts the plan.
    """
    if plan.verdict == "refused":
        raise errors.RefusedError(
            "the saved plan cannot be applied, because its change was rejected when the plan was created",
            hint="run `tiercast plan --out` again to create a new plan file",
        )
    if prepares and "application" in plan.rollout:
        raise errors.UsageError(
            "a plan for one application cannot be prepared, because a prepared revision covers the whole system",
            hint="omit --prepare",
        )
    if if_revision is not None and if_revision != plan.base[1]:
        raise errors.ConflictError(
            f"the plan is based on revision {plan.base[1]}, but --if-revision is {if_revision}",
            hint="omit --if-revision, or create a new plan",
        )
