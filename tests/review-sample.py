#!/usr/bin/env python3
"""Draws 40 names and 40 comments for a blind review: see docs/evidence/readability.md.

The sample depends only on the commit and the group. Private items and tests are included.
Items are recognized by rustfmt's layout, so fields of one-line variants are drawn with the variant.
"""
import argparse
import random
import re
import subprocess

SAMPLE_SIZE = 40
# A file belongs to the first group that has a prefix of its path.
GROUPS = {
    "ticket": ("arbitrator/ticket/", "arbitrator/wire/"),
    "arbitrator": ("arbitrator/",),
    "agent": ("site-agent/daemon/", "site-agent/config/", "site-agent/enforcement/"),
    "scheduler": ("site-agent/cluster/cib/", "site-agent/cluster/scheduler/"),
    "cluster": ("site-agent/cluster/",),
    "fencing": ("site-agent/fencing/", "site-agent/guard/", "site-agent/executor/"),
    "cli": ("site-agent/cli/", "tests/lab/"),
    "ras": ("ras/",),
    "tests": ("tests/",),
}
VISIBILITY = r"(?:pub(?:\([^)]*\))? )?"
ITEM = re.compile(VISIBILITY + r"(?:const |async |unsafe )*"
                  r"(fn|struct|enum|trait|type|const|static|mod) (?!tests\b)\w")
MEMBER = re.compile(VISIBILITY + r"(\w+: |[A-Z]\w*[ ,(])")


def git(*args):
    return subprocess.check_output(["git", *args], text=True)


def group_of(path):
    return next(group for group, prefixes in GROUPS.items() if path.startswith(prefixes))


def signature(lines, start):
    """Joins the lines of a declaration, without its body or value."""
    text = ""
    for line in lines[start:]:
        text += " " + line.strip()
        if line.endswith(("{", ";", "}", "=")) or (" = " in line and "fn " not in text):
            break
    return re.sub(r" (\{| ?=( [^>]*)?)$", "", text.strip())


def find_names(lines):
    """Yields (line number, declaration). Skips the names that an implemented trait dictates."""
    parents = []
    for index, line in enumerate(lines):
        text = line.lstrip()
        if not text or text.startswith(("//", "#")):
            continue
        indent = len(line) - len(text)
        parents = [parent for parent in parents if parent[0] < indent]
        context = "".join(f"{header} " for _, header in parents)
        item = ITEM.match(text)
        if item and not re.search(r"\bimpl\b.* for ", context):
            yield index + 1, context + signature(lines, index)
        elif re.search(r"\b(struct|enum) ", context) and MEMBER.match(text):
            yield index + 1, context + text
            parents.append((indent, text))
        if text.startswith("impl") or item and item[1] in ("struct", "enum", "trait"):
            parents.append((indent, text))


def find_comments(lines):
    """Yields (line number, comment block and the line that follows it)."""
    start = None
    for index, line in enumerate(lines):
        if line.lstrip().startswith("//"):
            start = index if start is None else start
        elif start is not None and not line.lstrip().startswith("#["):
            yield start + 1, "\n    ".join(text.strip() for text in lines[start:index + 1])
            start = None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("group", choices=GROUPS)
    parser.add_argument("commit", nargs="?", default="HEAD")
    args = parser.parse_args()
    commit = git("rev-parse", args.commit).strip()
    paths = git("ls-tree", "-r", "--full-tree", "--name-only", commit).splitlines()
    sources = {path: git("show", f"{commit}:{path}").split("\n")
               for path in paths if path.endswith(".rs") and group_of(path) == args.group}
    rng = random.Random(commit + args.group)
    for title, find in (("names", find_names), ("comments", find_comments)):
        population = [(path, *found) for path, lines in sources.items() for found in find(lines)]
        print(f"# {SAMPLE_SIZE} of {len(population)} {title} in {args.group} at {commit[:8]}")
        for number, (path, line, text) in enumerate(rng.sample(population, SAMPLE_SIZE), 1):
            print(f"{number}. {path}:{line}\n    {text}")


if __name__ == "__main__":
    main()
