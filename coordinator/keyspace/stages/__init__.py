"""Decides the course of a staged change of settings. These modules do no I/O."""
