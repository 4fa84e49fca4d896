"""Each fix that `status` suggests is run by a test, or is exempted in docs/design/advice.md."""

import re

from strongroom.cluster.protocol.finding_codes import Code

PAGE = "docs/design/advice.md"


def test_each_fix_suggested_by_status_is_tested_or_listed_as_exempt(root):
    tested = {
        name.lower()
        for path in (root / "tests").rglob("test_*.py")
        for name in re.findall(r"\bAdvice\([^,]+,\s*Code\.(\w+)", path.read_text())
    }
    lists = (root / PAGE).read_text().partition("\n## Findings ")[2]
    items_and_first_cells = re.findall(r"(?m)^[-|] ([^|\n]*)", lists)
    listed = set(re.findall(r"`(\w+)`", " ".join(items_and_first_cells)))
    assert listed == set(Code) - tested, f"test its advice, or give the reason in {PAGE}"
