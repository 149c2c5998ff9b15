"""Starts, drives and ends the staged changes of settings."""
