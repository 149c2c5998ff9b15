"""Defines the API's requests and responses, which the HTTP server, the command line and the coordinator share."""
