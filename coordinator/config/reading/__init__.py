"""Strictly parses users' YAML or JSON documents, and keeps source positions. `nodeagent` never imports this
package.
"""

from coordinator.config.reading.document import Memo, Reading, Source, TracedReading, check, read, read_traced
from coordinator.config.reading.files import ENDINGS, files

__all__ = ["ENDINGS", "Memo", "Reading", "Source", "TracedReading", "check", "files", "read", "read_traced"]
