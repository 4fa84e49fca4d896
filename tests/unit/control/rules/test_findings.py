"""A status finding keeps its problem and its advice in separate fields."""

import pytest

from strongroom.cluster.control.rules import findings
from strongroom.cluster.protocol.finding_codes import Code


@pytest.mark.parametrize("build", [findings.unhealthy, findings.weak])
def test_finding_has_advice_fields_only_if_advice_is_given(build) -> None:
    advised = build(Code.WRITES_SLOW, "it is slow", step="free the disk", see="status")
    assert advised["step"] == "free the disk"
    assert advised["see"] == "strongroom status"
    assert build(Code.WRITES_SLOW, "it is slow").keys() == advised.keys() - {"step", "see"}
