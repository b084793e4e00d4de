"""Assembles the sources of the book for mdBook: `assemble.py DIRECTORY [api]`, from the top level.

mdBook needs all pages below one folder, whereas the manual's pages lie beside the things that they
describe. So this copies them, with their paths. A link to a source file or a folder works on a git
host, but a browser would download the file. So each such target gets a page in the book, and the
link is redirected to that page.

The list of the original pages is written beside the directory, as pages.txt.
"""

from __future__ import annotations

import posixpath
import re
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = ".ci/docs"
SUMMARY = f"{HERE}/SUMMARY.md"

#: Code, which is matched only to skip it, or else the target of an inline link.
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).*?(?P=ticks)|(?<=\]\()(?P<target>[^)\s]+)", re.DOTALL)

IMAGES = (".png", ".svg", ".jpg", ".gif")
#: The highlighter knows other languages by their file extension.
LANGUAGES = {"": "text", "h": "c", "service": "ini", "txt": "text", "csv": "text"}


class Book:
    """The folder that mdBook reads."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listed = subprocess.check_output(command, encoding="utf-8").split("\0")
        self.files = sorted({name for name in listed if Path(name).is_file()})
        #: The source files and folders that have got a page.
        self.sources: set[str] = set()

    def pages(self) -> list[str]:
        """Return the manual: every Markdown file outside the hidden folders."""
        return [name for name in self.files if name.endswith(".md") and not name.startswith(".")]

    def write(self, name: str, text: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")

    def copy(self, name: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(name, path)

    def add_page(self, page: str) -> None:
        def redirect(match: re.Match[str]) -> str:
            url = urlsplit(match["target"] or "")
            if url.scheme or not url.path or url.path.endswith(".md"):
                return match[0]
            target = posixpath.normpath(posixpath.join(posixpath.dirname(page), unquote(url.path)))
            shown = self.add_target(target)
            if shown is None:
                sys.exit(f"{page} links to {target}, which is not in the repository")
            return relative(shown, page)

        self.write(page, CODE_OR_LINK.sub(redirect, Path(page).read_text(encoding="utf-8")))

    def add_target(self, name: str) -> str | None:
        """Add a file or folder to the book, and return the path that shows it, if it exists."""
        if name in self.files and name.endswith(IMAGES):
            self.copy(name)
            return name
        if name in self.files and name.endswith(".md"):
            return name
        page = f"files/{name}.md"
        if name in self.files:
            self.copy(name)
            body = f"[Download]({relative(name, page)})\n\n{code_block(name)}"
        elif any(file.startswith(f"{name}/") for file in self.files):
            body = "".join(self.list_item(file, name, page) for file in self.files)
        else:
            return None
        self.write(page, f"# `{name}`\n\n{body}")
        self.sources.add(name)
        return page

    def list_item(self, file: str, folder: str, page: str) -> str:
        """Return the line for a file on a folder's page, which is empty if it lies elsewhere."""
        shown = self.add_target(file) if file.startswith(f"{folder}/") else None
        return f"- [`{file}`]({relative(shown, page)})\n" if shown else ""


def relative(target: str, page: str) -> str:
    return posixpath.relpath(target, posixpath.dirname(page) or ".")


def code_block(name: str) -> str:
    extension = Path(name).suffix.lstrip(".")
    text = Path(name).read_text(encoding="utf-8", errors="replace").rstrip("\n")
    fence = "`" * max([3, *(len(ticks) + 1 for ticks in re.findall("`+", text))])
    return f"{fence}{LANGUAGES.get(extension, extension)}\n{text}\n{fence}\n"


def check_contents(summary: str, pages: list[str]) -> None:
    listed = set(re.findall(r"\]\(([^)]+)\)", summary))
    faults = [f"{page} is missing from {SUMMARY}" for page in pages if page not in listed]
    faults += [f"{SUMMARY} lists {page}, which is not a page" for page in listed - set(pages)]
    if faults:
        sys.exit("\n".join(sorted(faults)))


def main(directory: Path, has_api: bool) -> None:
    book = Book(directory)
    pages = book.pages()
    summary = Path(SUMMARY).read_text(encoding="utf-8")
    check_contents(summary, pages)
    for page in pages:
        book.add_page(page)

    summary += "\n# Appendix\n\n"
    if has_api:
        book.write("api/index.md", Path(HERE, "api.md").read_text(encoding="utf-8"))
        summary += "- [API reference](api/index.md)\n"
    sources = sorted(book.sources)
    links = "".join(f"- [`{name}`]({name}.md)\n" for name in sources)
    book.write("files/index.md", f"# Source files\n\nThe manual links to these files.\n\n{links}")
    summary += "- [Source files](files/index.md)\n"
    summary += "".join(f"  - [`{name}`](files/{name}.md)\n" for name in sources)
    book.write("SUMMARY.md", summary)
    (directory.parent / "pages.txt").write_text("\n".join(pages) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main(Path(sys.argv[1]), has_api=sys.argv[2:] == ["api"])
