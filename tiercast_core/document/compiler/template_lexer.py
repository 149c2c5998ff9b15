"""Splits a file template into Jinja's tokens, with three changes to Jinja's rules.

- The module `template_spacing` decides about the spaces around tags. Jinja's own options for this also remove the line
  break after a tag that follows text.
- The shell's `${#name}` is text and does not start a comment.
- A decimal number such as `1.50` keeps its spelling.
"""

import re
from collections.abc import Iterator

from jinja2 import lexer

from tiercast_core.document.compiler import template_spacing

Token = template_spacing.Token

_SHELL_LENGTH = re.compile(r"\$\{#(?=\S)(?![^{}\n]*#\})")
_HIDDEN = "$\udfff#"  # a document cannot contain a surrogate
_CLOSED_EARLY = re.compile(r"[^\s{}#+-][^{}\n#]*\}|.*?\{#", re.DOTALL)


class Lexer(lexer.Lexer):
    """The lexer of file templates."""

    def tokeniter(
        self, source: str, name: str | None, filename: str | None = None, state: str | None = None
    ) -> Iterator[Token]:
        source = _SHELL_LENGTH.sub(_HIDDEN, lexer.newline_re.sub("\n", source))
        tokens = list(super().tokeniter(source, name, filename, state))
        for line, kind, text in template_spacing.trim_tag_whitespace(source, tokens):
            if kind == lexer.TOKEN_FLOAT:
                yield from _number_tokens(line, text)
            elif text or kind != lexer.TOKEN_DATA:
                yield line, kind, text.replace(_HIDDEN, "${#")

    def doubtful_comments(self, source: str) -> Iterator[int]:
        """Yield the line of each comment that was probably meant as text, such as Zabbix's `{#FSNAME}`. Such a comment
        extends to the end of the next real comment.
        """
        for line, kind, text in self.tokeniter(source, None):
            if kind == lexer.TOKEN_COMMENT and _CLOSED_EARLY.match(text):
                yield line


def _number_tokens(line: int, text: str) -> Iterator[Token]:
    """Yield the tokens of an expression that passes a number and its text to the filter that combines them."""
    operator = lexer.TOKEN_OPERATOR
    yield from ((line, operator, "("), (line, lexer.TOKEN_FLOAT, text), (line, operator, "|"))
    yield from ((line, lexer.TOKEN_NAME, "_spelled"), (line, operator, "("))
    yield from ((line, lexer.TOKEN_STRING, f'"{text}"'), (line, operator, ")"), (line, operator, ")"))
