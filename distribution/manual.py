"""Builds the manual as a site with MkDocs: `python -m distribution.manual FOLDER`. A broken link fails the build."""

import logging
import pathlib
import posixpath
import re
import sys

import mkdocs.config
from mkdocs.commands import build as mkdocs_build
from mkdocs.config import defaults
from mkdocs.structure import files, pages

_LINK = re.compile(r"\[((?:[^\[\]`]|`[^`]*`)+)\]\((\.\./[^)\s]+)\)")
_STEP = re.compile(r"\d\. ")
_ROOT_PAGES = ("CHANGELOG.md", "SECURITY.md")
"""The pages that the checkout has beside `docs`, and that the site has at its top level."""


def on_files(found: files.Files, config: defaults.MkDocsConfig) -> files.Files:
    """Add the pages from the root of the checkout. MkDocs calls this function once."""
    for name in _ROOT_PAGES:
        text = pathlib.Path(config.docs_dir).with_name(name).read_text(encoding="utf-8")
        found.append(files.File.generated(config, name, content=text.replace("](docs/", "](")))
    return found


def _widen_steps(markdown: str) -> str:
    """Rewrite numbered lists for Python-Markdown. Unlike GitHub, it needs four spaces before the further lines of a
    step, and a blank line before the next step.
    """
    lines, is_in_step, is_in_code = [], False, False
    for line in markdown.splitlines():
        is_in_code ^= line.startswith("```")
        if not is_in_code and _STEP.match(line):
            lines += ["", line]
            is_in_step = True
        else:
            is_in_step = is_in_step and (not line or line.startswith("   "))
            lines.append(f" {line}" if is_in_step and line else line)
    return "\n".join(lines)


def on_page_markdown(markdown: str, page: pages.Page, **_others: object) -> str:
    """Replace each link to a file of the checkout with its text, because the site has only the manual. MkDocs calls
    this function for every page.
    """

    def replacement(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page.file.src_uri), link[2]))
        if target.removeprefix("../").partition("#")[0] in _ROOT_PAGES:
            return f"[{link[1]}]({link[2].removeprefix('../')})"
        return link[1] if target.startswith("../") else link[0]

    return _LINK.sub(replacement, _widen_steps(markdown))


def build(folder: pathlib.Path) -> None:
    """Write the site into `folder`. Raises `SystemExit` after a warning, such as one about a broken link."""
    logging.basicConfig(format="%(message)s")  # MkDocs logs each broken link
    settings = pathlib.Path(__file__).with_name("mkdocs.yml")
    loaded = mkdocs.config.load_config(str(settings), site_dir=str(folder.absolute()))
    loaded.plugins.on_startup(command="build", dirty=False)
    mkdocs_build.build(loaded)
    for sitemap in folder.glob("sitemap.*"):  # it contains the date of the build
        sitemap.unlink()


if __name__ == "__main__":
    build(pathlib.Path(sys.argv[1]))
