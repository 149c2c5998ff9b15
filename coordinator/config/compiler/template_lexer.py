"""Splits a file template into Jinja's tokens, with three changes to Jinja's rules.

- A line that contains only tags and comments produces no output. Every other line keeps its indentation and its line
  break. Jinja's own options for this also remove the line break after a tag that follows text.
- The shell's `${#name}` is text and does not start a comment.
- A decimal number such as `1.50` keeps its spelling.
"""

import re
from collections.abc import Iterator

from jinja2 import lexer

Token = tuple[int, str, str]
"""A token's line number, type and text."""

_SHELL_LENGTH = re.compile(r"\$\{#(?=\S)(?![^{}\n]*#\})")
_HIDDEN = "$\udfff#"  # a document cannot contain a surrogate
_TAG = "\0"
_ONLY_TAGS = re.compile(rf"^[ \t]*({_TAG}(?:[{_TAG} \t]*{_TAG})?)[ \t]*(?:\n|\Z)", re.MULTILINE)
_TAG_STARTS = frozenset({lexer.TOKEN_BLOCK_BEGIN, lexer.TOKEN_COMMENT_BEGIN})
_TAG_ENDS = frozenset(
    {lexer.TOKEN_BLOCK_END, lexer.TOKEN_COMMENT_END, lexer.TOKEN_RAW_BEGIN, lexer.TOKEN_RAW_END}
)
_CLOSED_EARLY = re.compile(r"[^\s{}#+-][^{}\n#]*\}|.*?\{#", re.DOTALL)


class Lexer(lexer.Lexer):
    """The lexer of file templates. Its environment must have neither `trim_blocks` nor `lstrip_blocks`."""

    def tokeniter(
        self, source: str, name: str | None, filename: str | None = None, state: str | None = None
    ) -> Iterator[Token]:
        source = _SHELL_LENGTH.sub(_HIDDEN, lexer.newline_re.sub("\n", source))
        tokens = list(super().tokeniter(source, name, filename, state))
        starts = list(_starts(source, tokens))
        dropped = _tag_lines(source, tokens, starts)
        for (line, kind, written), start in zip(tokens, starts, strict=True):
            text = written
            if kind == lexer.TOKEN_DATA:
                flags = dropped[start : start + len(text)]
                text = "".join(character for character, flag in zip(text, flags, strict=True) if not flag)
            if kind == lexer.TOKEN_FLOAT:
                yield from _spelled(line, text)
            elif text or kind != lexer.TOKEN_DATA:
                yield line, kind, text.replace(_HIDDEN, "${#")

    def doubtful_comments(self, source: str) -> Iterator[int]:
        """Yield the line of each comment that was probably meant as text, such as Zabbix's `{#FSNAME}`. Such a comment
        extends to the end of the next real comment.
        """
        for line, kind, text in self.tokeniter(source, None):
            if kind == lexer.TOKEN_COMMENT and _CLOSED_EARLY.match(text):
                yield line


def _starts(source: str, tokens: list[Token]) -> Iterator[int]:
    """Yield the offset of each token. The only text between two tokens is the space that `{%-` has removed."""
    position = 0
    for _line, _kind, text in tokens:
        position = source.index(text, position)
        yield position
        position += len(text)


def _tag_lines(source: str, tokens: list[Token], starts: list[int]) -> bytearray:
    """Return a flag for each character of the source, which is set if the character's line contains only tags. As in
    Jinja, `{%+` keeps the indentation and `+%}` keeps the line break.
    """
    masked, is_in_tag = list(source.replace(_TAG, "x")), False
    for (_line, kind, text), start in zip(tokens, starts, strict=True):
        is_in_tag = is_in_tag or kind in _TAG_STARTS
        if is_in_tag or kind in _TAG_ENDS:
            size = len(text.rstrip() if kind in _TAG_ENDS else text)
            masked[start : start + size] = _TAG * size
        is_in_tag = is_in_tag and kind not in _TAG_ENDS
    dropped = bytearray(len(source))
    for match in _ONLY_TAGS.finditer("".join(masked)):
        first, last = match.span(1)
        start = first if source[first + 2] == "+" else match.start()
        end = last if source[last - 3] == "+" else match.end()
        dropped[start:end] = b"\1" * (end - start)
    return dropped


def _spelled(line: int, text: str) -> Iterator[Token]:
    """Yield the tokens of an expression that passes a number and its text to the filter that combines them."""
    operator = lexer.TOKEN_OPERATOR
    yield from ((line, operator, "("), (line, lexer.TOKEN_FLOAT, text), (line, operator, "|"))
    yield from ((line, lexer.TOKEN_NAME, "_spelled"), (line, operator, "("))
    yield from ((line, lexer.TOKEN_STRING, f'"{text}"'), (line, operator, ")"), (line, operator, ")"))
