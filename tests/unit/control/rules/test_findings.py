"""A finding has its problem and its advice in fields of their own, which a terminal lays out."""

import pytest

from strongroom.cluster.control.rules import findings
from strongroom.cluster.protocol.finding_codes import Code


@pytest.mark.parametrize("build", [findings.unhealthy, findings.weak])
def test_advice_has_fields_only_if_there_is_some(build) -> None:
    advised = build(Code.WRITES_SLOW, "it is slow", step="free the disk", see="status")
    assert advised["step"] == "free the disk"
    assert advised["see"] == "strongroom status"
    assert build(Code.WRITES_SLOW, "it is slow").keys() == advised.keys() - {"step", "see"}
