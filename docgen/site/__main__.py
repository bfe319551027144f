"""Builds the site in `build/docs/site`, and fails on a broken link or anchor."""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from docgen.site.navigation import Menu, list_pages, read_menu
from docgen.site.sources import MERMAID, ROOT, collect, locate

HERE: Final = Path(__file__).resolve().parent
BUILD: Final = ROOT / "build/docs"
SOURCES: Final = BUILD / "sources"
CONFIG: Final = BUILD / "mkdocs.yml"
MERMAID_VERSION: Final = "12.4.1"
"""The theme expects this major version."""
POLL_SECONDS: Final = 0.5


def fetch_mermaid() -> bytes | None:
    """Return the script that draws diagrams, or None without npm. It is downloaded only once."""
    cached = BUILD / f"mermaid-{MERMAID_VERSION}.js"
    if not cached.exists():
        if not shutil.which("npm"):
            print("npm was not found, so diagrams will be shown as text.", file=sys.stderr)
            return None
        with tempfile.TemporaryDirectory() as folder:
            command = ["npm", "pack", "--loglevel=error", f"mermaid@{MERMAID_VERSION}"]
            if subprocess.call(command, cwd=folder, stdout=subprocess.DEVNULL):
                sys.exit("npm could not download Mermaid. Check the network and try again.")
            with tarfile.open(next(Path(folder).iterdir())) as package:
                script = package.extractfile("package/dist/mermaid.min.js")
                assert script is not None
                cached.write_bytes(script.read())
    return cached.read_bytes()


def format_menu(menu: Menu) -> list[object]:
    """Return a menu in the form of the setting `nav`."""
    return [
        {title: str(locate(entry)) if isinstance(entry, Path) else format_menu(entry)}
        for title, entry in menu.items()
    ]


def write_input(mermaid: bytes | None) -> None:
    """Bring the generator's input up to date. Unchanged files keep their time, for its watcher."""
    menu = read_menu()
    sources = collect(list_pages(menu), has_mermaid=mermaid is not None)
    sources |= {path.relative_to(HERE): path.read_bytes() for path in HERE.glob("assets/*")}
    if mermaid is not None:
        sources[MERMAID] = mermaid
    files = {SOURCES / place: content for place, content in sources.items()}
    nav = f"nav: {json.dumps(format_menu(menu))}\n"
    files[CONFIG] = (HERE / "zensical.yml").read_bytes() + nav.encode()
    for path in SOURCES.rglob("*"):
        if path.is_file() and path not in files:
            path.unlink()
    for path, content in files.items():
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)


def serve(command: list[str], mermaid: bytes | None) -> int:
    """Run the generator's server, pass edits on to it until Ctrl-C, and return its exit code."""
    with subprocess.Popen(command) as server:
        try:
            while server.returncode is None:
                # A page may be missing for a moment while an editor saves it.
                with suppress(FileNotFoundError):
                    write_input(mermaid)
                with suppress(subprocess.TimeoutExpired):
                    server.wait(POLL_SECONDS)
        except KeyboardInterrupt:
            return 0
        finally:
            server.terminate()
    return server.returncode


def main() -> int:
    """Build or serve the site, and return the exit code."""
    parser = argparse.ArgumentParser(prog="./run docs", description=__doc__)
    parser.add_argument(
        "--serve",
        nargs="?",
        const="localhost:8000",
        metavar="HOST:PORT",
        help="serve the site (on %(const)s), and rebuild it when a page changes",
    )
    address = parser.parse_args().serve
    BUILD.mkdir(parents=True, exist_ok=True)
    mermaid = fetch_mermaid()
    try:
        write_input(mermaid)
    except FileNotFoundError as error:
        sys.exit(f"{error.filename} does not exist. Correct its line in docs/README.md.")
    zensical = [sys.executable, "-m", "zensical"]
    if address:
        return serve([*zensical, "serve", "-f", str(CONFIG), "--dev-addr", address], mermaid)
    status = subprocess.call([*zensical, "build", "-f", str(CONFIG), "--clean", "--strict"])
    if status == 0:
        print(f"The site is in {BUILD / 'site'}. To read it: ./run docs --serve")
    return status


if __name__ == "__main__":
    sys.exit(main())
