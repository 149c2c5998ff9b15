"""The coordinator (MIC, in `mic`), the site relay (IC, in `ic`), the web role and the domain centre.

The other packages are the subjects of the coordinator's API, and the parts that those subjects share. This package
never imports `nodeagent` or `tiercast_cli`.
"""

import tiercast_core  # noqa: F401 it loads the right package `tiercast`
