"""Artifacts: immutable folders of files, such as application releases, that travel through the tree of servers.

`manifest` describes an artifact, `sources` and `archives` read one from a user's files, and `pack` turns one into a
single file and back. `store` and `content` keep artifacts on a disk. `transfer` and `retention` are pure: they decide
how a pack is downloaded and which versions are kept. docs/design/artifacts.md explains the design.
"""
