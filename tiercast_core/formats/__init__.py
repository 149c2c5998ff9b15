"""Reads and writes JSON and YAML with source positions, and compares texts. These modules do no I/O."""
