"""Finds the changes to standby sets that put data at risk. Such a change can affect an instance even if the
instance's own role does not change. The module is pure.
"""

from collections.abc import Iterator

from coordinator.config import expansion, model, references, standby
from coordinator.config.rules import change_rules
from coordinator.support import wording


def warnings(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield a warning for each instance that leaves its set, and for each set whose instances get another
    directory for their data.
    """
    before = standby.contests(old) if expansion.has_parameter(old, "standby") else {}
    new_sets = _sets(new) if before else {}
    for contest in before.values():
        yield from _leaving(contest, new, new_sets)
        for key in ("data_directory", "directory"):
            moved = [one for one in contest.instances if one in new_sets and _moved_key(old, new, one) == key]
            if moved:
                yield (
                    f"the `{key}` of {_listed(moved)} changes. An instance whose new directory is empty has no data until it has "
                    "synced with the active instance, so change the standbys first, for example with `--stages 1,rest`"
                )


def obstacles(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[change_rules.Obstacle]:
    """Yield an obstacle for each set that combines instances with independent data (rule D14)."""
    after = standby.contests(new) if expansion.has_parameter(new, "standby") else {}
    old_sets = _sets(old) if after else {}
    for contest in after.values():
        running = [instance for instance in contest.instances if instance in old_sets]
        if len({old_sets[instance] for instance in running}) > 1:
            title = standby.title(contest.name)
            yield change_rules.Obstacle(
                "D14",
                title,
                f"{_listed(running)} would form the group {title}, but they have not been replicating each other's data; "
                "only one of them would stay active, and the data of the others would be replaced",
                (
                    "set `enabled: false` for the roles whose data may be replaced, and apply",
                    "then apply this document; the role that kept running becomes the active instance",
                ),
            )


def incomplete_groups(old: model.Document, new: model.Document, goal: model.Document) -> list[str]:
    """Return the groups of `goal` for which `new` starts an instance before the group is formed. Such an instance would
    become active, without data, beside the running one.
    """
    final = expansion.expand(goal)
    if not expansion.has_parameter(final, "standby"):
        return []
    old_sets, new_sets = _sets(expansion.expand(old)), _sets(expansion.expand(new))
    return [
        standby.title(contest.name)
        for contest in standby.contests(final).values()
        if len({new_sets[one] for one in contest.instances if one in new_sets}) > 1
        and any(one in new_sets and one not in old_sets for one in contest.instances)
    ]


def _moved_key(old: expansion.Expanded, new: expansion.Expanded, instance: standby.Instance) -> str:
    """Return the parameter whose change may separate an instance from its data, or an empty string."""
    roles = (standby.role_of(old, instance), standby.role_of(new, instance))
    before, after = ({} if placed is None else placed.params for placed in roles)
    key = "data_directory" if before.get("data_directory") and after.get("data_directory") else "directory"
    paths = {str(one.get(key, "")) for one in (before, after)}
    is_path = key == "data_directory" or any(path.startswith("/") for path in paths)
    return key if is_path and len(paths) > 1 else ""


def _sets(expanded: expansion.Expanded) -> dict[standby.Instance, str]:
    """Return the standby set of every program instance. An instance without standbys forms its own set."""
    return {
        standby.Instance(placed.server, placed.name): placed.contest or placed.name
        for placed in (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds)
        if placed.server is not None
    }


def _leaving(
    contest: standby.Contest, new: expansion.Expanded, new_sets: dict[standby.Instance, str]
) -> Iterator[str]:
    staying = [instance for instance in contest.instances if instance in new_sets]
    if len({new_sets[instance] for instance in staying}) > 1:
        yield f"{_listed(staying)} no longer form one group, so more than one of them can be active"
    roles = [standby.role_of(new, instance) for instance in staying]
    consequence = (
        "only if it has received the last writes; run `tiercast switchover` first, which keeps the group available if that check fails"
        if all(placed is not None and "standby" in placed.params for placed in roles)
        else "without a check that it has received the last writes, because it loses its `standby` command; run `tiercast switchover` first"
    )
    for instance in contest.instances:
        if staying and instance not in new_sets and contest.homes.get(instance.role) == instance.server:
            yield f"{instance} stops. If it is the active instance, a synced standby ({_listed(staying)}) becomes active {consequence}"


def _listed(instances: list[standby.Instance]) -> str:
    return wording.listing(map(str, instances))
