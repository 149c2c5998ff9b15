"""Handles artifacts. An artifact is an immutable folder of files, such as an application release, that is
distributed from the coordinator through the site relays to the servers.

- `manifest` describes the files of an artifact.
- `sources` and `archives` read an artifact from a user's files.
- `pack` converts an artifact to a single file and back.
- `store` and `content` keep artifacts on a disk.
- `transfer` decides how a pack is downloaded, and `retention` decides which versions are kept. Neither does I/O.

docs/design/artifacts.md explains the design.
"""
