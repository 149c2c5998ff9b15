"""Builds the manual as a site with MkDocs: `python -m distribution.manual FOLDER`. A broken link fails the build."""

import pathlib
import posixpath
import re
import sys

from mkdocs import config
from mkdocs.commands import build as mkdocs_build
from mkdocs.structure import pages

_LINK = re.compile(r"\[((?:[^\[\]`]|`[^`]*`)+)\]\((\.\./[^)\s]+)\)")


def on_page_markdown(markdown: str, page: pages.Page, **_others: object) -> str:
    """Replace each link to a file of the checkout with its text, because the site has only the manual. MkDocs calls
    this function for every page.
    """

    def replacement(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(page.file.src_uri), link[2]))
        return link[1] if target.startswith("../") else link[0]

    return _LINK.sub(replacement, markdown)


def build(folder: pathlib.Path) -> None:
    """Write the site into `folder`. Raises `SystemExit` after a warning, such as one about a broken link."""
    settings = pathlib.Path(__file__).with_name("mkdocs.yml")
    loaded = config.load_config(str(settings), site_dir=str(folder.absolute()))
    loaded.plugins.on_startup(command="build", dirty=False)
    mkdocs_build.build(loaded)
    for sitemap in folder.glob("sitemap.*"):  # it contains the date of the build
        sitemap.unlink()


if __name__ == "__main__":
    build(pathlib.Path(sys.argv[1]))
