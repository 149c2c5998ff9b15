"""The coordinator (MIC, the Master Infrastructure Configurator), which stores the revisions and handles all API
requests.
"""
