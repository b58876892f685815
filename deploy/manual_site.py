"""Builds the manual as a site with search, and fails if one of its links leads nowhere.

Usage: manual_site.py MDBOOK OUT

The table of contents is that of docs/README.md. A link that leaves docs/ leads to a copy of its
file or folder, so the site needs no repository host.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"
LINK = re.compile(r"\]\((?!\w+://)([^)#]+)(#[^)]*)?\)")
SETTINGS = """
[book]
title = "The Flotilla manual"

[build]
# They would rename README.md, and expand {{ }} in the examples.
use-default-preprocessors = false

[output.html]
no-section-label = true
# Flags begin with two hyphens.
smart-punctuation = false
print.enable = false
search.use-boolean-and = true
"""


def summary(index: str) -> Iterator[str]:
    """The lines of mdBook's table of contents."""
    yield "# Summary\n\n[Contents](README.md)\n"
    seen = set()
    for line in index.splitlines():
        if line.startswith("## "):
            yield f"\n{line[1:]}\n"
        for title, page in re.findall(r"\[([^\]]+)\]\(([^)#]+\.md)\)", line):
            is_intro = not line.startswith(("*", "|"))
            if page not in seen and not (is_intro and index.count(f"({page})") > 1):
                seen.add(page)
                yield f"[{title.capitalize()}]({page})" if is_intro else f"- [{title}]({page})"


def source_text(path: Path) -> str | None:
    """The text of a file. None for a folder or binary data."""
    try:
        return path.read_text(encoding="utf-8") if path.is_file() else None
    except UnicodeDecodeError:
        return None


def copy_source(path: Path, book: Path) -> Path:
    """Writes a page that shows a file, or that lists a folder and links its text files."""
    name = path.relative_to(ROOT)
    # mdBook would rewrite a link with ".md" in it.
    page = book / "source" / f"{str(name).replace('.md', '-md')}.html"
    if path.is_dir():
        lines = []
        for child in sorted(path.iterdir()):
            line = html.escape(child.name + ("/" if child.is_dir() else ""))
            if source_text(child) is not None:
                link = os.path.relpath(copy_source(child, book), page.parent)
                line = f'<a href="{html.escape(link)}">{line}</a>'
            lines.append(line)
        body = "\n".join(lines)
    else:
        body = html.escape(path.read_text(encoding="utf-8"))
    title = html.escape(str(name))
    page.parent.mkdir(parents=True, exist_ok=True)
    page.write_text(
        '<!doctype html><meta charset="utf-8"><meta name="color-scheme" content="light dark">'
        f"<title>{title}</title><h1>{title}</h1><pre>{body}</pre>\n",
        encoding="utf-8",
    )
    return page


def relink(page: Path, book: Path) -> None:
    """Points the links of a page that leave docs/ to copies."""
    original = DOCS / page.relative_to(book)

    def replace(link: re.Match[str]) -> str:
        target = (original.parent / link[1]).resolve()
        if target.is_relative_to(DOCS):
            return link[0]
        return f"]({os.path.relpath(copy_source(target, book), page.parent)})"

    page.write_text(LINK.sub(replace, original.read_text(encoding="utf-8")), encoding="utf-8")


def broken_links(site: Path) -> Iterator[str]:
    """The links and images of the built pages whose file or anchor is missing."""
    pages = {page: page.read_text(encoding="utf-8") for page in site.rglob("*.html")}
    for page, text in pages.items():
        content = "".join(re.findall(r"<main>.*</main>", text, re.DOTALL))
        for link in re.findall(r'<(?:a href|img src)="(?!\w+://)([^"]*)"', content):
            file, _, anchor = unquote(link).partition("#")
            target = (page.parent / file).resolve() if file else page
            if not target.is_file() or (anchor and f'id="{anchor}"' not in pages[target]):
                yield f"{page.relative_to(site)}: the link {link} leads nowhere"


def main(mdbook: str, site: Path) -> None:
    with tempfile.TemporaryDirectory() as work:
        book = Path(work) / "src"
        shutil.copytree(DOCS, book)
        for page in list(book.rglob("*.md")):
            relink(page, book)
        lines = summary((DOCS / "README.md").read_text(encoding="utf-8"))
        (book / "SUMMARY.md").write_text("\n".join(lines) + "\n", encoding="utf-8")
        (Path(work) / "book.toml").write_text(SETTINGS, encoding="utf-8")
        subprocess.run([mdbook, "build", work, "--dest-dir", site], check=True)
    if broken := "\n".join(broken_links(site)):
        sys.exit(broken)
    print(f"Open {site / 'index.html'}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit("usage: manual_site.py MDBOOK OUT")
    main(sys.argv[1], Path(sys.argv[2]).resolve())
