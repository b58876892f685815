"""Prints the licence notices of all that the packaged binary contains.

It reads them from the sources of the locked crates, and fails if a crate or a bundled library has
none. Identical texts are printed once.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parent.parent
# The GPL is only ever an alternative, and is not chosen.
NOTICE_FILE = re.compile(r"(?!.*GPL)((un)?licen[cs]e|copying|copyright|notice)", re.IGNORECASE)
XXHASH = ("util/xxhash.h", "util/xxph3.h")
# These crates bundle a library together with programs and alternative licences that are not used.
BUNDLED = {
    "librocksdb-sys": (
        "RocksDB",
        [f"rocksdb/{it}" for it in ("LICENSE.Apache", "LICENSE.leveldb", *XXHASH)],
    ),
    "lua-src": ("Lua", ["lua-5.1.5/lua.h"]),
    "lz4-sys": ("LZ4", ["liblz4/lib/LICENSE"]),
    "tikv-jemalloc-sys": ("jemalloc", ["jemalloc/COPYING"]),
    "zstd-sys": ("Zstandard", ["zstd/LICENSE"]),
}
# A build dependency whose code is linked.
LUA = "lua-src"
RULE = "=" * 79
HEADING = """\
Third-party notices

The program flotilla contains the works below, and the Rust standard library (Apache-2.0). Where a
work offers a choice of licences and has no text of its own, it is used under the Apache License 2.0.
"""

Package = dict[str, Any]


def cargo(*words: str) -> str:
    return subprocess.check_output(["cargo", *words, "--locked"], cwd=REPOSITORY, text=True)


def packaged_crates() -> list[Package]:
    """The crates of `make package`, without Flotilla's own."""
    selected = ["-p", "flotilla", "--no-default-features", "--edges", "normal,no-proc-macro"]
    tree = cargo("tree", *selected, "--prefix", "none", "--format", "{p}")
    used = {tuple(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo("metadata", "--format-version=1", "--filter-platform=host-tuple"))
    return [
        crate
        for crate in sorted(metadata["packages"], key=lambda crate: crate["id"])
        if crate["source"]
        and (crate["name"] == LUA or (crate["name"], "v" + crate["version"]) in used)
    ]


def read_notice(file: Path) -> str:
    """A header's notice is its first comment with a licence's disclaimer."""
    text = file.read_text(encoding="utf-8", errors="replace")
    if file.suffix == ".h":
        return next(it for it in re.findall(r"/\*.*?\*/", text, re.DOTALL) if '"AS IS"' in it)
    return text.strip()


def notices(crate: Package, mit_terms: str) -> Iterator[tuple[str, str]]:
    """Yields the name of each work in a crate with each of its texts."""
    folder = Path(crate["manifest_path"]).parent
    name = f"{crate['name']} {crate['version']} ({crate['license']})"
    candidates = folder.glob("*" if crate["name"] in BUNDLED else "**/*")
    files = [it for it in candidates if NOTICE_FILE.match(it.name) and it.suffix != ".rs"]
    texts = [read_notice(file) for file in sorted(files) if file.is_file()]
    if not texts:
        choices = re.split(r" OR | ?/ ?", crate["license"] or "")
        holders = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
        if "Apache-2.0" in choices:
            texts = [read_notice(REPOSITORY / "LICENSE")]
        elif "MIT" in choices:
            texts = [f"Copyright (c) {holders}\n\n{mit_terms}"]
        else:
            sys.exit(f"notices: {name} has no licence file, and neither Apache's nor MIT's terms")
    yield from ((name, text) for text in texts)
    library, paths = BUNDLED.get(crate["name"], ("", []))
    yield from ((f"{library}, in {crate['name']}", read_notice(folder / path)) for path in paths)


def main() -> None:
    uplot = read_notice(REPOSITORY / "pd/src/page/vendor/uplot/LICENSE")
    mit_terms = uplot[uplot.index("Permission is hereby granted") :]
    works = {uplot: ["uPlot (MIT)"]}
    for crate in packaged_crates():
        for name, text in notices(crate, mit_terms):
            works.setdefault(text, []).append(name)
    print(HEADING)
    for text, names in works.items():
        print(RULE, *names, RULE, "", text, "", sep="\n")


if __name__ == "__main__":
    main()
