"""Draws screens as an animated SVG, which browsers play without a script."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from xml.sax.saxutils import escape

from docgen.recording.terminal import Line

CHARACTER: Final = 7.8
ROW: Final = 17
MARGIN: Final = 16
BAR: Final = 30
BACKGROUND: Final = "#14181f"
COLOURS: Final = {
    "default": "#c9d1d9",
    "bold": "#ffffff",
    "green": "#56d364",
    "red": "#ff7b72",
    "blue": "#79c0ff",
    "brown": "#d29922",  # the terminals' yellow
    "reverse": BACKGROUND,
    "brightblack": "#7d8590",
}

Frame = tuple[float, Sequence[Line]]  # when it appears, in seconds, and what it shows


def draw(frames: Sequence[Frame], title: str, columns: int, hold: float) -> str:
    """Return the picture. It shows the last frame for ``hold`` seconds, then starts again.

    Viewers that prefer reduced motion get the last frame.
    """
    rows = max(len(lines) for _, lines in frames)
    width = round(columns * CHARACTER + 2 * MARGIN)
    height = BAR + rows * ROW + MARGIN
    total = frames[-1][0] + hold
    known: dict[Line, int] = {}
    styles: list[str] = []
    groups: list[str] = []
    for number, (start, lines) in enumerate(frames):
        is_last = number == len(frames) - 1
        begin = start / total * 100
        end = 100.0 if is_last else frames[number + 1][0] / total * 100
        # A frame is visible from its own start to that of the next one.
        stops = ["0%{opacity:0}"] if begin > 0 else []
        stops.append(f"{begin:.3f}%{{opacity:1}}")
        if not is_last:
            stops.append(f"{end:.3f}%,100%{{opacity:0}}")
        styles.append(f"@keyframes f{number}{{{''.join(stops)}}}")
        styles.append(f"#f{number}{{animation:f{number} {total:.2f}s step-end infinite}}")
        uses = [
            f'<use href="#l{known.setdefault(line, len(known))}" y="{at * ROW}"/>'
            for at, line in enumerate(lines)
            if line
        ]
        groups.append(f'<g id="f{number}" class="{"last" if is_last else ""}">{"".join(uses)}</g>')
    definitions = "".join(_draw_line(line, number) for line, number in known.items())
    colours = "".join(f".{name}{{fill:{colour}}}" for name, colour in COLOURS.items())
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" '
        f'height="{height}" role="img"><title>{escape(title)}</title><style>'
        "text{font:13px ui-monospace,SFMono-Regular,Menlo,Consolas,'DejaVu Sans Mono',monospace;"
        f"white-space:pre}}g[id^=f]{{opacity:0}}{colours}{''.join(styles)}"
        "@media(prefers-reduced-motion:reduce){g[id^=f]{animation:none!important}"
        "g.last{opacity:1!important}}</style>"
        f'<defs>{definitions}</defs><rect width="100%" height="100%" rx="8" fill="{BACKGROUND}"/>'
        '<circle cx="18" cy="15" r="5" fill="#ff5f57"/><circle cx="34" cy="15" r="5" '
        'fill="#febc2e"/><circle cx="50" cy="15" r="5" fill="#28c840"/>'
        f'<g transform="translate({MARGIN},{BAR + 13})">{"".join(groups)}</g></svg>\n'
    )


def _draw_line(line: Line, number: int) -> str:
    """Return the definition of a line, with each word at its column in any font."""
    parts = []
    column = 0
    for text, colour in line:
        stripped = text.lstrip()
        x = (column + len(text) - len(stripped)) * CHARACTER
        known = colour if colour in COLOURS else "default"
        if colour == "reverse":
            parts.append(
                f'<rect x="{column * CHARACTER:.1f}" y="-13" width="{len(text) * CHARACTER:.1f}" '
                f'height="{ROW}" fill="{COLOURS["default"]}"/>'
            )
        if stripped:
            length = len(stripped.rstrip()) * CHARACTER
            parts.append(
                f'<text class="{known}" x="{x:.1f}" textLength="{length:.1f}" '
                f'xml:space="preserve">{escape(stripped.rstrip())}</text>'
            )
        column += len(text)
    return f'<g id="l{number}">{"".join(parts)}</g>'
