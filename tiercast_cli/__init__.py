"""Every command of `tiercast`, under the same subjects as in `coordinator`.

Only `local` may import `coordinator` or `nodeagent`. The other commands use the API.
"""

import tiercast_core  # noqa: F401 it loads the right package `tiercast`
