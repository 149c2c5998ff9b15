"""Receives the redirect of a single sign-on login. The package `tiercast.connection` sends the requests to the API."""
