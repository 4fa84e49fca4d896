"""A test runs the advice of each `status` finding, or docs/design/advice.md says why none does."""

import re

from strongroom.cluster.protocol.finding_codes import Code

PAGE = "docs/design/advice.md"


def test_advice_of_each_status_finding_is_tested_or_exempted(root):
    tested = {
        name.lower()
        for path in (root / "tests").rglob("test_*.py")
        for name in re.findall(r"\bAdvice\([^,]+,\s*Code\.(\w+)", path.read_text())
    }
    items_and_first_cells = re.findall(r"(?m)^[-|] ([^|\n]*)", (root / PAGE).read_text())
    listed = set(re.findall(r"`(\w+)`", " ".join(items_and_first_cells)))
    assert listed == set(Code) - tested, f"test its advice, or give the reason in {PAGE}"
