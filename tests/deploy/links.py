"""Checks that the relative links in unpacked packages lead to files and headings of the same package.

Usage: links.py DIRECTORY...
tests/install runs it.
"""

import re
import sys
from pathlib import Path


def prose(page: Path) -> str:
    return re.sub(r"^ *```.*?^ *```", "", page.read_text("utf-8"), flags=re.DOTALL | re.MULTILINE)


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w-]", "", heading.lower().replace(" ", "-")) for heading in headings}


def resolves(package: Path, page: Path, link: str) -> bool:
    file, _, anchor = link.partition("#")
    target = (page.parent / file if file else page).resolve()
    return target.is_relative_to(package.resolve()) and target.exists() and (not anchor or anchor in anchors(target))


links = [
    (package, page, link)
    for package in map(Path, sys.argv[1:])
    for page in package.rglob("*.md")
    for link in re.findall(r"\]\(([^):\s]+)\)", prose(page))
]
broken = [f"{page}: {link}" for package, page, link in links if not resolves(package, page, link)]
if broken or not links:
    sys.exit("\n".join([f"{len(broken)} of {len(links)} links are broken", *broken]))
print(f"ok      {len(links)} links")
