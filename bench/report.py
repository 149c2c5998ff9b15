"""`tiercast bench report`: shows saved results as tables, an HTML page or an image. Other benchmarks use it after
a run.
"""

import os
import pathlib
from collections.abc import Mapping, Sequence

import click

from bench import markdown, measures, saved
from bench.peers import systems
from bench.propagation import tiercast_system
from bench.propagation.report import floors, growth_series, html_page, png_plots, results
from tiercast import errors
from tiercast_cli.console.output import printing

LACKS: Mapping[str, str] = {
    system.name: system.lacks for system in (tiercast_system.Tiercast(), *systems.PEERS.values())
}

FILE = click.Path(path_type=pathlib.Path, exists=True, dir_okay=False)
MADE = click.Path(path_type=pathlib.Path, dir_okay=False)


@click.command()
@click.argument("files", type=FILE, nargs=-1, required=True)
@click.option("--html", "page", type=MADE, help="Write a self-contained HTML page.")
@click.option("--png", "picture", type=MADE, help="Write the plots as a PNG file (needs tiercast[bench]).")
@click.option("--markdown", "text", type=MADE, help="Write the tables as Markdown.")
def report(
    files: Sequence[pathlib.Path],
    page: pathlib.Path | None,
    picture: pathlib.Path | None,
    text: pathlib.Path | None,
) -> None:
    """Show the saved results of any benchmark, as the medians over all files."""
    check((page, picture))
    check((text, None))
    data = saved.read(files)
    if not data.revisions and not data.figures and not data.missing:
        raise errors.UsageError("the file contains no figures", hint="save a benchmark's output with -o json")
    show(data)
    save(data, (page, picture))
    if text is not None:
        text.write_text(markdown.page(data, text.absolute().parent.name, LACKS))


def show(result: saved.Saved) -> None:
    """Print the results as tables: first the propagation results, grouped by mode and system size, then the growth
    series, and then the figures of all other benchmarks.
    """
    rows = results.rows(result.revisions)
    parts = [*_revisions(rows), *grown(rows), *_figures(result.figures)]
    parts += dict.fromkeys(f"{missing.system}: {missing.missing}" for missing in result.missing)
    parts += [f"{name}: {LACKS[name]}" for name in _present(rows) if LACKS.get(name)]
    print("\n".join([*parts, *_marks(result, rows)]))


def show_growth(result: saved.Saved) -> None:
    """Print only the growth series. If no series has enough points, print the individual results instead."""
    rows = results.rows(result.revisions)
    print("\n".join([*(grown(rows) or _revisions(rows)), *_marks(result, rows)]))


def _revisions(rows: Sequence[results.Row]) -> Sequence[str]:
    groups: dict[tuple[str, int, int], list[results.Row]] = {}
    for row in rows:
        groups.setdefault((row.kind.mode, row.kind.agents, row.kind.sites), []).append(row)
    lines: list[str] = []
    lines_grown = growth_series.series_of(rows)
    for (mode, agents, sites), some in groups.items():
        if growth_series.hold(lines_grown, some):
            continue
        lines.append(f"{agents} agents, {sites} sites, mode {mode}, medians")
        lines += [
            *printing.table(results.HEAD, [results.cells(row) for row in some]),
            *floors.sentences(some),
        ]
        lines.append("")
    return lines


def grown(rows: Sequence[results.Row]) -> Sequence[str]:
    """Return one table for each growth series, followed by a line that summarises the series."""
    lines: list[str] = []
    for curve in growth_series.series_of(rows):
        lines.append(curve.title)
        lines += printing.table(curve.head, [curve.cells(row) for row in curve.rows])
        lines += [curve.sentence, ""]
    return lines


def _figures(figures: Sequence[measures.Measure]) -> Sequence[str]:
    groups: dict[str, list[measures.Measure]] = {}
    for median in measures.medians(figures):
        groups.setdefault(median.bench, []).append(median)
    lines: list[str] = []
    for bench, some in groups.items():
        lines.append(f"bench {bench}, medians")
        lines += printing.table(measures.HEAD, [measure.cells for measure in some])
        lines.append("")
    return lines


def _present(rows: Sequence[results.Row]) -> Sequence[str]:
    return list(dict.fromkeys(row.kind.system for row in rows))


def _marks(result: saved.Saved, rows: Sequence[results.Row]) -> Sequence[str]:
    """Return warnings that a run was incomplete or that the machine was under load."""
    loaded = any(row.loaded for row in rows) or any(measure.loaded for measure in result.figures)
    return [*result.partial, *([results.LOADED_WORDS] if loaded else [])]


def check(wanted: tuple[pathlib.Path | None, pathlib.Path | None]) -> None:
    """Check before the run that the page and the image can be written. Raises `UsageError` if they cannot."""
    if wanted[1] is not None:
        png_plots.check()
    for path in wanted:
        if path is not None and not os.access(path if path.exists() else path.parent, os.W_OK):
            raise errors.UsageError(
                f"the output file {path} cannot be written", hint="choose a file in an existing directory"
            )


def save(result: saved.Saved, wanted: tuple[pathlib.Path | None, pathlib.Path | None]) -> None:
    """Write the page and the image, if they were requested. Raises `UsageError` if that fails."""
    page, image = wanted
    rows = results.rows(result.revisions)
    if page is not None:
        content = html_page.ReportContent(
            rows=rows,
            missing=result.missing,
            figures=[(measure.bench, *measure.cells) for measure in measures.medians(result.figures)],
            lacks=LACKS,
            partial=result.partial,
            where=result.where,
        )
        page.write_text(html_page.page(content))
    if image is not None:
        png_plots.save(rows, image, result.partial)
