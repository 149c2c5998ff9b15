"""The steps of a migration, as a plan lists them."""

import msgspec


class Step(msgspec.Struct, frozen=True):
    """One step of a migration."""

    text: str
    """What the step does."""
    plan: msgspec.Raw
    """The plan of this step alone, or null if the step runs an action instead of activating a document."""
    waits: tuple[str, ...] = ()
    """The preconditions of the step."""
    waits_for: tuple[str, ...] = ()
    """The servers that the step would wait for now."""
    action: str = ""
    """The name of the action that the step runs, or an empty string if the step activates a document."""
    difference: str = ""
    """The changes that this step makes to the document of the previous step, as text."""
    final: str = ""
    """Why the step cannot be undone, or an empty string if it can."""
    needs: tuple[str, ...] = ()
    """The servers in `waits_for` that cannot be skipped, because data depends on them."""
