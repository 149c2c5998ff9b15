"""Writes the headline figures of a results folder into README.md and docs/bench.md.

Usage: `python -m bench.headline FOLDER PAGE...`. In each page, the text between `<!-- figures: NAME -->` and
`<!-- end of figures -->` is replaced, and the README's chart is drawn again. Each figure is the median of the saved
runs, and each ratio is computed within a run. The README shows the run with the median ratio instead. A run that lacks
a required figure, or in which a figure was measured on a loaded machine, is omitted. If no run remains, the text stays.
In both cases, the exit code is 1.
"""

import collections
import functools
import pathlib
import re
import sys
import textwrap
from collections.abc import Callable, Sequence

from bench import headline_tables, markdown, ratio_chart, runs, saved
from bench.headline_tables import UnusableError
from tiercast.common import wording
from tiercast_core.program import sort_key

_BLOCK = re.compile(r"(<!-- figures: ([a-z-]+) -->\n).*?(<!-- end of figures -->)", re.DOTALL)
_VERSION = re.compile(r"\d+(\.\d+)+")
CHART = "docs/images/performance.svg"


class Folder:
    """The saved results of one machine."""

    def __init__(self, path: pathlib.Path) -> None:
        self._path = path
        self.problems: list[str] = []

    def evaluate[T](self, name: str, extract: Callable[[saved.Saved], T]) -> tuple[list[T], list[saved.Saved]]:
        """Return what `extract` finds in each usable run of a file, and those runs. Raises `UnusableError` if there is
        no such run.
        """
        path = self._path / f"{name}.jsonl"
        if not path.exists():
            raise UnusableError(f"{path} does not exist")
        extracted, usable, causes = [], [], {}
        for number, run in enumerate(runs.read(path), 1):
            try:
                extracted.append(extract(run))
                usable.append(run)
            except UnusableError as problem:
                causes[number] = problem.message
        if not usable:
            raise UnusableError(f"{path.name}: {'; '.join(dict.fromkeys(causes.values())) or 'the file is empty'}")
        self.problems += [f"omitted run {number} of {path.name}: {cause}" for number, cause in causes.items()]
        return extracted, usable


def _name_with_version(run: saved.Saved, system: str) -> str:
    number = run.where and _VERSION.search(run.where.versions.get(system, ""))
    return headline_tables.PEERS[system] + (f" {number[0]}" if number else "")


def _version(run: saved.Saved) -> str:
    return (run.where and run.where.tiercast) or "unknown"


def _caption(usable: Sequence[saved.Saved], peers: Sequence[str]) -> str:
    last = usable[-1]
    text = f"{'One run' if len(usable) == 1 else f'Median and range of {len(usable)} runs'} of version {_version(last)}"
    if last.where is None:
        return f"{text}."
    programs = ", ".join([f"Python {last.where.python}", *(_name_with_version(last, peer) for peer in peers)])
    return f"{text}, {last.where.day}: {last.where.machine}, {last.where.cores} cores, {programs}."


def _count_omitted_samples(usable: Sequence[saved.Saved]) -> str:
    loaded = (one for run in usable for one in run.figures if one.loaded and one.figure.endswith("_ms"))
    return "".join(
        f" The table omits {wording.count(count, 'sample')} of {system} during which the machine was loaded."
        for system, count in collections.Counter(one.case.partition(",")[0] for one in loaded).items()
    )


def _render_table(source: headline_tables.Source, folder: Folder) -> str:
    tables, usable = folder.evaluate(source.file, source.extract)
    head = tables[-1][0]
    if any(table[0] != head for table in tables):
        raise UnusableError(f"the runs in {source.file}.jsonl have measured different systems or sizes")
    caption = _caption(usable, source.peers)
    if source.file == headline_tables.BRANCHES:
        caption += _count_omitted_samples(usable)
    rows = runs.combine([table[1:] for table in tables])
    return f"{markdown.table(map(str, head), rows)}\n\n{textwrap.fill(caption, 120, break_on_hyphens=False)}"


def _select_median_runs(comparisons: Sequence[headline_tables.Comparison]) -> list[headline_tables.Comparison]:
    """Return each row from the run with the median ratio, so that a reader can compute the ratio from the row. Of two
    runs, the one that is worse for Tiercast counts.
    """
    by_task = collections.defaultdict(list)
    for comparison in comparisons:
        by_task[comparison.task].append(comparison)
    return [sorted(same, key=lambda one: one.ratio.value)[len(same) // 2] for same in by_task.values()]


def _render_headline(folder: Folder, chart: pathlib.Path) -> str:
    """Return the README's table with its caption, and draw its chart."""
    selected, versions = [], []
    for file, compare in headline_tables.COMPARISONS.items():
        by_run, usable = folder.evaluate(file, compare)
        selected += _select_median_runs([one for comparisons in by_run for one in comparisons])
        program = selected[-1].peer.partition("-")[0]
        versions += [f"Tiercast {_version(usable[-1])}", _name_with_version(usable[-1], program)]
    chart.parent.mkdir(parents=True, exist_ok=True)
    bars = [(f"{one.task} ({headline_tables.PEERS[one.peer]})", one.ratio.value) for one in selected]
    chart.write_text(ratio_chart.draw(bars), encoding="utf-8")
    rows = [
        (task, ours, f"{headline_tables.PEERS[peer]}: {theirs}", ratio)
        for task, ours, peer, theirs, ratio in runs.combine([[(*one, one.ratio) for one in selected]])
    ]
    table = markdown.table(("Measurement", "Tiercast", "Other system", "Ratio"), rows)
    numbers = collections.defaultdict(set)
    for name, _, number in (version.partition(" ") for version in versions):
        numbers[name].add(number)
    listed = (f"{name} {' and '.join(sorted(own - {''}, key=sort_key))}".strip() for name, own in numbers.items())
    return f"{table}\n\nVersions: {', '.join(listed)}."


def _replacement(folder: Folder, page: pathlib.Path, block: re.Match[str]) -> str:
    try:
        if block[2] == "headline":
            text = _render_headline(folder, page.parent / CHART)
        else:
            text = _render_table(headline_tables.TABLES[block[2]], folder)
    except UnusableError as problem:
        folder.problems.append(f"kept the old figures in the block `{block[2]}`: {problem.message}")
        return block[0]
    return f"{block[1]}{text}\n{block[3]}"


def update(folder: pathlib.Path, pages: Sequence[pathlib.Path]) -> list[str]:
    """Rewrite the figures in the pages. Return a message for each omitted run, and for each block that stays."""
    results = Folder(folder)
    for page in pages:
        text = _BLOCK.sub(functools.partial(_replacement, results, page), page.read_text(encoding="utf-8"))
        page.write_text(text, encoding="utf-8")
    return list(dict.fromkeys(results.problems))


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit("usage: python -m bench.headline FOLDER PAGE...")
    sys.exit("\n".join(update(pathlib.Path(sys.argv[1]), list(map(pathlib.Path, sys.argv[2:])))) or None)
