"""Strictly parses users' YAML or JSON documents, and keeps source positions. `nodeagent` never imports this
package.
"""

from coordinator.config.reading.document import Memo, Reading, Source, Traced, check, read, traced
from coordinator.config.reading.files import ENDINGS, files

__all__ = ["ENDINGS", "Memo", "Reading", "Source", "Traced", "check", "files", "read", "traced"]
