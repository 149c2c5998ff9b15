"""Draws Tiercast's cost as a multiple of another system's, as an SVG chart with one bar for each comparison."""

import html
from collections.abc import Sequence

TITLE = "Tiercast's cost as a multiple of the other system's (shorter is better)"
WIDTH_PX, LABELS_PX, MARGIN_PX, ROW_PX = 820, 430, 34, 22
_FASTER, _SLOWER, _TEXT = "#2f7d5b", "#b4532a", "#24292f"


def draw(ratios: Sequence[tuple[str, float]]) -> str:
    """Return the chart for pairs of a label and a ratio. A dashed line marks the ratio 1."""
    height = 2 * MARGIN_PX + ROW_PX * len(ratios)
    unit_px = (WIDTH_PX - LABELS_PX - 2 * MARGIN_PX) / max(1.0, *(ratio for _label, ratio in ratios))
    parity = LABELS_PX + unit_px
    elements = [
        f'<rect width="{WIDTH_PX}" height="{height}" fill="white"/>',
        f'<text x="{WIDTH_PX / 2}" y="20" text-anchor="middle" font-weight="bold">{TITLE}</text>',
        f'<path d="M{parity:.0f} {MARGIN_PX - 4}V{height - MARGIN_PX}" stroke="{_TEXT}" stroke-dasharray="3"/>',
        f'<text x="{parity:.0f}" y="{height - 18}" text-anchor="middle">equal</text>',
    ]
    for number, (label, ratio) in enumerate(ratios):
        top, length = MARGIN_PX + number * ROW_PX, ratio * unit_px
        colour = _SLOWER if ratio > 1 else _FASTER
        elements += [
            f'<text x="{LABELS_PX - 8}" y="{top + 12}" text-anchor="end">{html.escape(label)}</text>',
            f'<rect x="{LABELS_PX}" y="{top}" width="{length:.0f}" height="15" fill="{colour}"/>',
            f'<text x="{LABELS_PX + length + 5:.0f}" y="{top + 12}">{ratio:.2f}</text>',
        ]
    style = f'font-family="sans-serif" font-size="13" fill="{_TEXT}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH_PX}" height="{height}" {style}>'
    return "\n".join((start, *elements, "</svg>\n"))
