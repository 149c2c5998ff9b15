"""Checks the parameter `follows` of jobs (rule S08).

An unknown name is an error. A job that no copy at its site could run, or an instance without the job, causes only a
warning, because that state may be temporary while an instance moves.
"""

import msgspec

from tiercast.api import findings
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion, references, standby
from tiercast_core.document.rules import rule_input


def check_placement(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each job that follows a standby group is placed on the servers of that group (rule S08)."""
    if b'"follows"' not in judged.body or judged.doubt.has_unknown_names("roles") or judged.doubt.misnamed:
        return
    expanded = judged.expanded
    jobs = [
        job for kind in references.JOBS for job in expanded.by_type.get(kind, ()) if job.followed is not msgspec.UNSET
    ]
    standby_groups, covered = standby.groups(expanded), {(job.server, job.followed) for job in jobs}
    programs = [one for one in expanded.roles.values() if one.type == references.PROCESS]
    served = {(job.site, job.params["follows"]) for job in jobs if job.followed != ""}
    is_known: dict[str, bool] = {}
    for job in jobs:
        name, path = job.params["follows"], rule_input.source_path_of(judged, job, "params", ("follows",))
        if job.followed:
            standby_group = standby_groups.get(expanded.roles[names.RoleName(job.followed)].contest)
            instances = () if standby_group is None else standby_group.instances
            if lacking := [one.server for one in instances if (one.server, one.role) not in covered]:
                message = f"{job.name} does not run while {name} is active on {wording.listing(lacking)}"
                collector.warn("S08", path, message, "place a copy of the job on every server of the group")
        elif job.followed is not None and (job.site, name) not in served:
            if name not in is_known:
                is_known[name] = any(expansion.belongs_to(one, name, expanded.roles) for one in programs)
            if is_known[name]:
                message = f"{job.name} never runs, because {job.server} has no instance of {name}"
                collector.warn("S08", path, message, "place the job on the servers of the group")
            else:
                local = [one for one in programs if one.server == job.server]
                known = [one.group or one.name for one in local if "standby" in one.params]
                message = f"follows names {name[:64]!r}, which is neither a standby group nor a program"
                collector.error("S08", path, message, collector.suggest(name[:64], known))
