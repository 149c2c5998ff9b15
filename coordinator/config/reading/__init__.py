"""Strict reader of documents written by people: YAML or JSON with positions. Never imported by nodeagent."""

from coordinator.config.reading.document import Reading, Source, Traced, check, read, traced
from coordinator.config.reading.files import ENDINGS, files

__all__ = ["ENDINGS", "Reading", "Source", "Traced", "check", "files", "read", "traced"]
