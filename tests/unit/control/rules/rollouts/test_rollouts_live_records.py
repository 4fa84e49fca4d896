"""`LiveRecords` is a mapping that looks up each record on demand."""

import pytest

from strongroom.cluster.control.rules.rollouts.rollouts import LiveRecords


def test_live_records_reflect_later_changes_of_their_source() -> None:
    rows = {"a": 1}
    live = LiveRecords(rows.get, lambda: iter(rows))
    assert live["a"] == 1
    assert live.get("b") is None
    assert dict(live) == {"a": 1}
    rows["b"] = 2
    assert "b" in live
    assert len(live) == 2
    del rows["a"]
    assert "a" not in live
    with pytest.raises(KeyError):
        live["a"]


def test_live_records_omit_keys_whose_lookup_returns_none() -> None:
    rows = {"a": 1, "b": 2}
    even = LiveRecords(lambda key: n if (n := rows.get(key, 1)) % 2 == 0 else None, rows.__iter__)
    assert dict(even) == {"b": 2}
    assert "a" not in even


def test_live_records_look_up_only_the_requested_key() -> None:
    lookups: list[str] = []

    def find(key: str) -> int:
        lookups.append(key)
        return 1

    live = LiveRecords(find, lambda: iter(str(n) for n in range(1_000)))
    assert live["7"] == 1
    assert "8" in live
    assert lookups == ["7", "8"]
