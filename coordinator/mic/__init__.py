"""The coordinator (MIC, the Master Infrastructure Configurator), which stores the revisions and handles all API
requests.

The modules at this level are the coordinator's life cycle: `startup`, the active `service` with its `dispatch`, and
`standby` and `passing_on` for a coordinator that is not active.
Everything else belongs in the package of its subject.
"""
