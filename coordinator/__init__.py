"""The coordinating side of Tiercast: documents, store, propagation, coordinator, site relay, API and command
line.

In the code, the coordinator is MIC (Master Infrastructure Configurator) and the site relay is IC (Site
Infrastructure Configurator). This package never imports `nodeagent`.
"""

from coordinator import _own_client

_own_client.load()
