"""Lets Python load the pickles of `tiercast-client` 0.8.0, whose classes were in modules such as
`tiercast._coordinator.errors`. Only such a pickle imports this module.
"""

import importlib
import sys

_MOVED = {
    ("", ""): "errors",
    ("", "common."): "names",
    ("apitypes.", "api."): """base forecast frames holds kv migration prepare problems services stages steps
        unsupported verbs""",
    ("client.", "connection."): """api_client connections http_messages https key_requests known_addresses local_socket
        polling portable portable.agent portable.closable portable.exceptions portable.runtimes proxy retry selection
        taking time_limits waiting""",
    ("config.", "api."): "findings",
    ("host.", "common."): "clock settings",
    ("host.", "connection."): "contexts dev_servers",
    ("support.", "api."): "backlog group_states job_messages machine_facts measurements service_messages",
    ("support.", "common."): "backoff decoding endpoints",
    ("support.", "connection."): "http_proxy",
}
"""The modules that define the client's classes, by their former and their current package."""


def add_aliases(root: str) -> None:
    """Make the modules importable by their former names below the module `root`."""
    for (former, current), names in _MOVED.items():
        sys.modules[f"{root}.{former}".removesuffix(".")] = sys.modules[root]
        for name in names.split():
            sys.modules[f"{root}.{former}{name}"] = importlib.import_module(f"tiercast.{current}{name}")


add_aliases(__name__)
