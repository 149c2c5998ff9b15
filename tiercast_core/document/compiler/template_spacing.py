"""Decides which spaces and line breaks around the tags of a file template reach the file. The module is pure.

- A line that contains only tags, comments and definitions produces no output.
- If a block begins in front of a line's text and ends on a line of its own, the indentation of the first line belongs
  to the text. A loop repeats that indentation, and a condition that is false omits it.
- Every other line keeps its indentation and its line break.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

import msgspec
from jinja2 import lexer

Token = tuple[int, str, str]
"""A token's line number, type and text."""

_TAG = "\0"
_ONLY_TAGS = re.compile(rf"^[ \t]*({_TAG}(?:[{_TAG} \t]*{_TAG})?)[ \t]*(?:\n|\Z)", re.MULTILINE)
_INDENTED_TAG = re.compile(rf"^[ \t]+(?={_TAG})", re.MULTILINE)
_STARTS = frozenset({lexer.TOKEN_BLOCK_BEGIN, lexer.TOKEN_COMMENT_BEGIN})
_ENDS = frozenset({lexer.TOKEN_BLOCK_END, lexer.TOKEN_COMMENT_END, lexer.TOKEN_RAW_BEGIN, lexer.TOKEN_RAW_END})
_BLOCKS = frozenset({"for", "if", "macro", "set", "call", "filter", "with"})


class _Tag(msgspec.Struct, eq=False):
    start: int
    end: int = 0
    last_token: int = 0
    name: str = ""
    assigns: bool = False
    block: list[_Tag] = []
    """For the first tag of a complete block, the block's other tags: each `elif` and `else`, and the end."""


def trim_tag_whitespace(source: str, tokens: Sequence[Token]) -> Iterator[Token]:
    """Yield the tokens of a template, with the spaces around its tags removed or moved."""
    starts = list(_token_offsets(source, tokens))
    tags = _tags(tokens, starts)
    masked = _mask(source, ((tag.start, tag.end) for tag in tags))
    dropped = bytearray(len(source))
    _drop_tag_lines(source, masked, dropped)
    inserted = dict(_moved_indentation(source, masked, tags, dropped))
    definitions = [(tag.start, tag.block[-1].end) for tag in tags if tag.block and tag.name in {"macro", "set"}]
    if definitions:
        _drop_tag_lines(source, _mask(masked, definitions, has_tags=True), dropped)
    for index, ((line, kind, text), start) in enumerate(zip(tokens, starts, strict=True)):
        if kind != lexer.TOKEN_DATA:
            yield line, kind, text
        elif kept := "".join(c for c, flag in zip(text, dropped[start : start + len(text)], strict=True) if not flag):
            yield line, kind, kept
        if index in inserted:
            yield line, lexer.TOKEN_DATA, inserted[index]


def _token_offsets(source: str, tokens: Sequence[Token]) -> Iterator[int]:
    """Yield the offset of each token. The only text between two tokens is the space that `{%-` has removed."""
    position = 0
    for _line, _kind, text in tokens:
        position = source.index(text, position)
        yield position
        position += len(text)


def _tags(tokens: Sequence[Token], starts: Sequence[int]) -> list[_Tag]:
    tags: list[_Tag] = []
    tag, depth = None, 0
    for index, ((_line, kind, text), start) in enumerate(zip(tokens, starts, strict=True)):
        if tag is None and (kind in _STARTS or kind in _ENDS):
            tag, depth = _Tag(start), 0
        if tag is None:
            continue
        if kind == lexer.TOKEN_NAME:
            tag.name = tag.name or text
        elif kind == lexer.TOKEN_OPERATOR:
            depth += (text == "(") - (text == ")")
            tag.assigns |= text == "=" and not depth
        elif kind in _ENDS:
            tag.end, tag.last_token = start + len(text.rstrip()), index
            tags.append(tag)
            tag = None
    _link_blocks(tags)
    return tags


def _link_blocks(tags: Iterable[_Tag]) -> None:
    """Give the first tag of each block its other tags. The parser reports blocks that do not match."""
    unfinished: list[list[_Tag]] = []
    for tag in tags:
        if tag.name in _BLOCKS and not (tag.name == "set" and tag.assigns):
            unfinished.append([tag])
        elif unfinished and tag.name in {"elif", "else"}:
            unfinished[-1].append(tag)
        elif unfinished and tag.name == f"end{unfinished[-1][0].name}":
            first, *others = unfinished.pop()
            first.block = [*others, tag]


def _mask(text: str, spans: Iterable[tuple[int, int]], *, has_tags: bool = False) -> str:
    characters, covered = list(text if has_tags else text.replace(_TAG, "x")), 0
    for start, end in spans:
        if end > covered:
            characters[start:end], covered = _TAG * (end - start), end
    return "".join(characters)


def _drop_tag_lines(source: str, masked: str, dropped: bytearray) -> None:
    """Flag the spaces of each line that contains only tags. As in Jinja, `{%+` keeps the indentation and `+%}` keeps
    the line break.
    """
    for match in _ONLY_TAGS.finditer(masked):
        first, last = match.span(1)
        start = first if source[first + 2] == "+" else match.start()
        end = last if source[last - 3] == "+" else match.end()
        for position in range(start, end):
            dropped[position] |= masked[position] != _TAG


def _moved_indentation(source: str, masked: str, tags: Sequence[_Tag], dropped: bytearray) -> Iterator[tuple[int, str]]:
    """Flag the indentation that belongs inside a block, and yield each token after which it is inserted instead."""
    starting = {tag.start: tag for tag in tags}
    lines = {  # the first tag of each line of tags, for all tags on that line
        position: match.start(1)
        for match in _ONLY_TAGS.finditer(masked)
        for position in range(*match.span(1))
        if position in starting
    }
    indented = {
        match.end(): match[0]
        for match in _INDENTED_TAG.finditer(masked)
        if match.end() not in lines and source[match.end() + 2] not in "+-"
    }

    def has_whole_lines(tag: _Tag) -> bool:
        line = lines.get(tag.block[-1].start) if tag.block and tag.name in {"for", "if"} else None
        return line is not None and source[line + 2] not in "+-"

    def drop(position: int) -> None:
        size = len(indented.get(position, ""))
        dropped[position - size : position] = b"\1" * size

    for tag in filter(has_whole_lines, tags):
        for branch in tag.block[:-1]:
            drop(branch.start)
    for position, indentation in indented.items():
        if has_whole_lines(starting[position]):
            drop(position)
            branches = _innermost_branch_tags(starting[position], starting, has_whole_lines)
            yield from ((branch.last_token, indentation) for branch in branches if branch.start not in lines)


def _innermost_branch_tags(
    first: _Tag, starting: Mapping[int, _Tag], is_entered: Callable[[_Tag], bool]
) -> Iterator[_Tag]:
    """Yield the tag before each branch of a block. If a branch begins with another block, yield that block's."""
    waiting = [first]
    while waiting:
        tag = waiting.pop()
        for branch in (tag, *tag.block[:-1]):
            following = starting.get(branch.end)
            if following is not None and is_entered(following):
                waiting.append(following)
            else:
                yield branch
