"""The coordinator's side of artifacts: their names, uploads, pinning in documents, and where they run."""
