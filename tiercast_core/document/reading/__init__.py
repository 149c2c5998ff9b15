"""Strictly parses users' YAML or JSON documents, and keeps source positions. `nodeagent` never imports this
package.
"""

from tiercast_core.document.reading.document import Memo, Reading, Source, TracedReading, check, read, read_traced
from tiercast_core.document.reading.files import ENDINGS, files

__all__ = ["ENDINGS", "Memo", "Reading", "Source", "TracedReading", "check", "files", "read", "read_traced"]
