#!/usr/bin/env python3
"""The steps of scripts/book.sh before and after mdbook.

    scripts/book.py collect DIRECTORY   copies the pages of docs/SUMMARY.md there, with all that they link to
    scripts/book.py check DIRECTORY     checks the links and anchors of the book that was built there

The book has the folders of the repository, so relative links stay valid. A source file becomes a chapter if the summary
lists it. Any other file or folder that a page links to becomes a plain HTML page, which the search leaves out.
"""

import html
import os
import re
import shutil
import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

ROOT = Path(__file__).resolve().parent.parent
README = ROOT / "README.md"
SUMMARY = ROOT / "docs/SUMMARY.md"
IMAGES = {".png", ".svg"}
LANGUAGES = {".rs": "rust", ".py": "python"}
# Code is matched too, so that nothing in it is taken for a link.
CODE_OR_LINK = re.compile(r"^```.*?^```|`[^`]*`|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)]*)?\)", re.DOTALL | re.MULTILINE)


def linked_files(page: Path) -> list[Path]:
    links = CODE_OR_LINK.finditer(page.read_text())
    return [(page.parent / link["path"]).resolve() for link in links if link["path"]]


def toml_sections(text: str) -> str:
    """Gives each table a heading, so that the search leads to that table, and not to the whole file."""
    sections = []
    for part in re.split(r"(?m)^(?=(?:#.*\n)*\[)(?<=\n\n)", text):
        table = re.search(r"(?m)^\[(.+)\]", part)
        heading = f"## {table[1]}\n\n" if table else ""
        sections.append(f"{heading}````toml\n{part.strip()}\n````\n")
    return "\n".join(sections)


class Sources:
    """The directory that mdbook reads."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.chapters = linked_files(SUMMARY)

    def place(self, file: Path) -> Path:
        name = file.relative_to(ROOT)
        if file == README:
            return self.directory / "index.md"
        if file.suffix in IMAGES or (file.suffix == ".md" and file in self.chapters):
            return self.directory / name
        return self.directory / f"{name}.{'md' if file in self.chapters else 'html'}"

    def relinked(self, page: Path, folder: Path) -> str:
        """The text of a page, with links that work from `folder`."""

        def relink(link: re.Match[str]) -> str:
            if not link["path"]:
                return link[0]
            place = self.place((page.parent / link["path"]).resolve())
            return f"]({os.path.relpath(place, folder)}{link['anchor'] or ''})"

        return CODE_OR_LINK.sub(relink, page.read_text())

    def add(self, file: Path) -> None:
        place = self.place(file)
        place.parent.mkdir(parents=True, exist_ok=True)
        name = file.relative_to(ROOT)

        if file.suffix in IMAGES:
            shutil.copy(file, place)
        elif file not in self.chapters:
            text = "\n".join(sorted(os.listdir(file))) if file.is_dir() else file.read_text()
            head = f'<!DOCTYPE html>\n<meta charset="utf-8">\n<title>{name}</title>\n'
            place.write_text(f"{head}<h1>{name}</h1>\n<pre>{html.escape(text)}</pre>\n")
        elif file.suffix == ".md":
            place.write_text(self.relinked(file, place.parent))
        elif file.suffix == ".toml":
            place.write_text(f"# {name}\n\n{toml_sections(file.read_text())}")
        else:
            place.write_text(f"# {name}\n\n````{LANGUAGES.get(file.suffix, 'text')}\n{file.read_text()}````\n")


def collect(directory: Path) -> list[str]:
    sources = Sources(directory)
    unlisted = set(ROOT.glob("docs/**/*.md")) - {SUMMARY, *sources.chapters}
    problems = [f"docs/SUMMARY.md lacks {page.relative_to(ROOT)}" for page in unlisted]

    files = set()
    for page in [SUMMARY, *(file for file in sources.chapters if file.suffix == ".md" and file.exists())]:
        for file in linked_files(page):
            files.add(file)
            if not file.exists() or not file.is_relative_to(ROOT):
                problems.append(f"{page.relative_to(ROOT)}: {os.path.relpath(file, page.parent)} leads nowhere")
    if problems:
        return problems

    for file in files:
        sources.add(file)
    (directory / "SUMMARY.md").write_text(sources.relinked(SUMMARY, directory))
    return []


class BuiltPage(HTMLParser):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: list[str] = []
        self.feed(file.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.anchors.update(value for name, value in attrs if name == "id" and value)
        if tag != "base":
            self.links += [value for name, value in attrs if name in ("href", "src") and value]


def check(directory: Path) -> list[str]:
    pages = {file: BuiltPage(file) for file in directory.rglob("*.html")}
    problems = [] if any(directory.glob("searchindex*")) else ["the book has no search index"]

    for file, page in pages.items():
        for link in page.links:
            address = urlsplit(link)
            if address.scheme or address.netloc:
                continue
            target = (file.parent / unquote(address.path)).resolve() if address.path else file
            anchors = pages[target].anchors if target in pages else {""}
            if not target.is_file() or unquote(address.fragment) not in anchors:
                problems.append(f"{file.relative_to(directory)}: {link} leads nowhere")
    return problems


if __name__ == "__main__":
    steps = {"collect": collect, "check": check}
    if len(sys.argv) != 3 or sys.argv[1] not in steps:
        sys.exit(__doc__)
    sys.exit("\n".join(sorted(set(steps[sys.argv[1]](Path(sys.argv[2]).resolve())))) or 0)
