"""Lists the sections and parameters that require `schema: tiercast/2`.

Rule S01 rejects these features in a `tiercast/1` document. The compiler labels its output `tiercast/1` unless the
output uses one of them.
"""

from collections.abc import Iterator, Mapping

from tiercast.api import findings
from tiercast_core.document import model, references

SECTIONS: tuple[str, ...] = ("keys", "applications")
"""The fields of `model.Document` that require `tiercast/2`."""
PARAMETERS: Mapping[str, tuple[str, ...]] = {
    "ic": ("etcd_port", "etcd_tokens", "etcd_scopes"),
    **dict.fromkeys(
        references.JOBS, ("keys", "artifacts", "secrets", "parameters", "retries", "retry_delay", "follows")
    ),
    references.PROCESS: (
        *("keys", "artifacts", "secrets", "restart_when"),
        *("settings", "settings_json", "settings_keep_names", "settings_turns", "metrics"),
    ),
}
"""The role parameters that require `tiercast/2`, by role type. The compiler fills in their variables and
`{site}`, `{server}` and `{role}`.
"""


def paths_requiring_schema_2(document: model.Document, *, has_own_job_type: bool = False) -> Iterator[findings.Path]:
    """Yield the path of every section and parameter in the document that requires `schema: tiercast/2`. If the
    user's own package has a role type `job`, the parameters of that type are the user's own.
    """
    by_type = {**PARAMETERS, references.JOB: ()} if has_own_job_type else PARAMETERS
    yield from ((section,) for section in SECTIONS if getattr(document, section))
    for name, template in document.templates.items():
        keys = by_type.get(template.type, ())
        yield from (("templates", name, "params", key) for key in keys if key in template.params)
    known = {key for keys in PARAMETERS.values() for key in keys}
    for role_name, role in document.roles.items():
        if not known.isdisjoint(role.params):
            like = document.templates.get(role.like or "")
            keys = PARAMETERS.get(role.type or (like.type if like else ""), ())
            yield from (("roles", role_name, "params", key) for key in keys if key in role.params)
