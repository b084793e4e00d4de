#!/usr/bin/env python3
"""Draw proto-docs/performance.svg from proto-docs/performance.csv.

The chart has a row for each server and a panel for each further column, titled with its header.
Bars start at zero and are labelled with the file's values, so the picture is easy to check.
"""

from __future__ import annotations

import csv
from dataclasses import dataclass
from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parent.parent / "proto-docs"

# In pixels. A panel has room for a label after its longest bar.
NAMES_WIDTH = 220
PANEL_WIDTH = 290
LONGEST_BAR = 220
TOP = 40
ROW_HEIGHT = 30
BAR_HEIGHT = 20

OURS = "#1f6feb"
OTHERS = "#8c959f"


@dataclass(frozen=True)
class Server:
    """One row of the data file."""

    name: str
    figures: dict[str, str]


def read(path: Path) -> list[Server]:
    """Return the servers in the file's order."""
    with path.open(encoding="utf-8", newline="") as file:
        return [Server(row.pop("server"), row) for row in csv.DictReader(file)]


def text(x: int, y: int, content: str, attributes: str = "") -> str:
    """Return a text element whose baseline starts at (x, y)."""
    return f'<text x="{x}" y="{y}"{attributes}>{escape(content)}</text>'


def baseline(row: int) -> int:
    """Return the y at which text is level with a row's bar."""
    return TOP + row * ROW_HEIGHT + BAR_HEIGHT - 5


def panel(servers: list[Server], column: str, left: int) -> list[str]:
    """Return the title, bars and labels of one figure."""
    largest = max(float(server.figures[column]) for server in servers)
    elements = [text(left, TOP - 14, column, ' font-weight="bold"')]
    for row, server in enumerate(servers):
        figure = server.figures[column]
        width = max(1, round(float(figure) / largest * LONGEST_BAR))
        colour = OURS if server.name.startswith("EMNetChain") else OTHERS
        elements.append(
            f'<rect x="{left}" y="{TOP + row * ROW_HEIGHT}" width="{width}" '
            f'height="{BAR_HEIGHT}" fill="{colour}"/>'
        )
        label = f"{int(figure):,}" if figure.isdigit() else figure
        elements.append(text(left + width + 6, baseline(row), label))
    return elements


def draw(servers: list[Server]) -> str:
    """Return the SVG document."""
    columns = list(servers[0].figures)
    width = NAMES_WIDTH + len(columns) * PANEL_WIDTH
    height = TOP + len(servers) * ROW_HEIGHT + 6
    # An opaque background keeps the text legible on dark pages.
    elements = [f'<rect width="{width}" height="{height}" fill="white"/>']
    for row, server in enumerate(servers):
        elements.append(text(NAMES_WIDTH - 10, baseline(row), server.name, ' text-anchor="end"'))
    for index, column in enumerate(columns):
        elements += panel(servers, column, NAMES_WIDTH + index * PANEL_WIDTH)
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="13" fill="#1f2328">'
    )
    return "\n".join([opening, *elements, "</svg>\n"])


if __name__ == "__main__":
    svg = draw(read(DOCS / "performance.csv"))
    (DOCS / "performance.svg").write_text(svg, encoding="utf-8")
