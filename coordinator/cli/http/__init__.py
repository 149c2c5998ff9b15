"""Receives the redirect of a single sign-on login. The package `coordinator.client` sends the requests to the API."""
