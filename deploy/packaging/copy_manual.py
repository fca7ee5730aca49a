"""Copies the manual into a package, in the repository's layout. deploy/package runs it.

Usage: copy_manual.py DIRECTORY
The files are those that web/manual links to. A link to any other file of the repository becomes its label and the
file's path, as in the manual that the server shows (web/console/src/manual/markdown.tsx).
"""

import posixpath
import re
import shutil
import sys
from pathlib import Path

MANUAL = Path(__file__).resolve().parents[2] / "web/manual"
# Running the examples leaves these behind.
LEFTOVERS = shutil.ignore_patterns("target", "node_modules", "__pycache__", "*-data")
CODE_BLOCK_OR_LINK = re.compile(
    r"^ *```.*?^ *```|!?\[(?P<label>[^\[\]]*)\]\((?P<file>[^):#\s]+)(#[^)\s]*)?\)", re.DOTALL | re.MULTILINE
)


def replace_source_links(page: str, text: str) -> str:
    """Returns the text of the page whose path in the repository is `page`, without its links to source code."""

    def replace(match: re.Match[str]) -> str:
        if match["file"] is None:
            return match[0]
        path = posixpath.normpath(posixpath.join(posixpath.dirname(page), match["file"]))
        if (MANUAL / path).exists():
            return match[0]
        label = match["label"]
        return label if label.replace("`", "") == path else f"{label} (source: `{path}`)"

    return CODE_BLOCK_OR_LINK.sub(replace, text)


def copy_manual(directory: Path) -> None:
    shutil.copytree(MANUAL, directory, ignore=LEFTOVERS, dirs_exist_ok=True)
    for page in directory.rglob("*.md"):
        text = replace_source_links(page.relative_to(directory).as_posix(), page.read_text("utf-8"))
        page.write_text(text, "utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    copy_manual(Path(sys.argv[1]))
