"""Gives the site's search what Sphinx's index lacks: the readers' own words, and whole flags."""

import json
import re
import tomllib
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path

from tools.site.sources import COMMANDS, list_pages_below

_HERE = Path(__file__).parent
_FLAG = re.compile(r"(?<![\w-])--?[a-zA-Z][\w-]*")


def format_search_script(pages: Mapping[str, str]) -> str:
    """Return search.js with its data. `pages` has the Markdown of each page, by its path."""
    words = tomllib.loads((_HERE / "search_words.toml").read_text())
    data = json.dumps(words | {"flags": _index_flags(pages)})
    return f"const searchData = {data};\n{(_HERE / 'search.js').read_text()}"


def _index_flags(pages: Mapping[str, str]) -> dict[str, list[tuple[str, str]]]:
    """Return for each flag the sections of the reference that explain it, as (page, heading)."""
    sections = defaultdict(list)
    for page in (COMMANDS, *list_pages_below(COMMANDS, pages)):
        for section in pages[page].split("\n## ")[1:]:
            heading = section.partition("\n")[0]
            # Only the start of a list item counts, because a description may name other flags.
            definition = r"`(-.*?)`" if heading == "Common flags" else r"(?m)^- `(-.*?)`"
            for flag in dict.fromkeys(_FLAG.findall(" ".join(re.findall(definition, section)))):
                sections[flag].append((page.removesuffix(".md"), heading))
    return sections
