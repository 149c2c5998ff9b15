"""Implements `tiercast dev`, which creates, runs and removes a system of one server for development and tests."""
