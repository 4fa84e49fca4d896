"""`LiveRecords` is a mapping that looks up each record on demand."""

import pytest

from strongroom.cluster.control.rules.rollouts.rollouts import LiveRecords


def test_live_records_mapping_reflects_changes_to_the_underlying_dict() -> None:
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


def test_live_records_mapping_treats_a_none_value_as_a_missing_key() -> None:
    rows = {"a": 1, "b": 2}
    even = LiveRecords(lambda key: n if (n := rows.get(key, 1)) % 2 == 0 else None, rows.__iter__)
    assert dict(even) == {"b": 2}
    assert "a" not in even


def test_reading_one_key_of_a_live_records_mapping_does_not_load_all_records() -> None:
    lookups: list[str] = []

    def find(key: str) -> int:
        lookups.append(key)
        return 1

    live = LiveRecords(find, lambda: iter(str(n) for n in range(1_000)))
    assert live["7"] == 1
    assert "8" in live
    assert lookups == ["7", "8"]
