"""Derives values from the types of `tiercast.api` with the help of modules that only the server has."""
