"""Draws ratios as bars on a logarithmic scale, in SVG."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from html import escape

# The ratio of each series, by row.
Panel = Mapping[str, Sequence[float]]

COLOURS = "#0b6e99", "#d9730d"
TICKS = 0.1, 1, 10
MOST = 40  # the ends of the scale are this and its inverse

# In pixels.
LABELS, PANEL, TOP, ROW, BAR = 330, 280, 76, 28, 10


def text(x: float, y: float, words: str, anchor: str = "start", colour: str = "#222") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{escape(words)}</text>'


def offset(ratio: float) -> float:
    """Returns how far a ratio lies from 1."""
    return max(-1.0, min(1.0, math.log(ratio, MOST))) * (PANEL / 2 - 20)


def panel(centre: float, title: str, rows: Panel) -> list[str]:
    bottom = TOP + ROW * len(rows)
    parts = [text(centre, TOP - 10, title, "middle")]
    for tick in TICKS:
        x = centre + offset(tick)
        parts.append(f'<path d="M{x:.0f} {TOP}V{bottom}" stroke="{"#222" if tick == 1 else "#ddd"}"/>')
        parts.append(text(x, bottom + 16, f"{tick:g}", "middle"))
    for row, ratios in enumerate(rows.values()):
        for series, ratio in enumerate(ratios):
            x, y = centre + min(0, offset(ratio)), TOP + ROW * row + 4 + BAR * series
            parts.append(f'<rect x="{x:.1f}" y="{y}" width="{abs(offset(ratio)):.1f}" height="{BAR}" fill="{COLOURS[series]}"/>')
    return parts


def draw(title: str, series: Sequence[str], panels: Mapping[str, Panel]) -> str:
    """Returns panels with the same rows side by side."""
    rows = next(iter(panels.values()))
    width, height = LABELS + PANEL * len(panels), TOP + ROW * len(rows) + 28
    parts = [f'<rect width="{width}" height="{height}" fill="#fff"/>', text(10, 20, title)]
    parts += [text(10 + 150 * i, 42, f"■ {name}", colour=COLOURS[i]) for i, name in enumerate(series)]
    parts += [text(10, TOP + ROW * i + 18, row) for i, row in enumerate(rows)]
    for i, (name, ratios) in enumerate(panels.items()):
        parts += panel(LABELS + PANEL * (i + 0.5), name, ratios)
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, *parts, "</svg>\n"])
