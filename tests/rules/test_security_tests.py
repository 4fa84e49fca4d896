"""Every test that docs/design/security-tests.md cites exists."""

import re
from pathlib import Path

PLACE = re.compile(r"`(tests/[\w/]+\.py)(?:::(\w+))?`")


def test_every_test_cited_in_security_tests_page_exists(root: Path) -> None:
    named = PLACE.findall((root / "docs" / "design" / "security-tests.md").read_text())
    assert len(named) > 30
    missing = [
        f"{path}::{name}"
        for path, name in named
        if not (root / path).is_file() or (name and f"def {name}(" not in (root / path).read_text())
    ]
    assert missing == []
